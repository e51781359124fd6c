//! Endpoints on two hosts that have the same MAC or IP address.

use std::net::IpAddr;
use std::time::Duration;

use linux::neighbour::Entry;
use model::Mac;
use tokio::time::sleep;

use super::{NONE, SECOND, VNI, connect, disconnect, problems, with_containers};
use crate::agent::simulation::{Simulation, address, container_address, container_id, mac_of, simulate};
use crate::transport::lan::Conditions;

/// Returns the address of the container that moves.
fn moving() -> IpAddr {
    container_address(VNI, 0, 9)
}

/// Returns the other host on which an agent looks for the container that moves.
fn found_by(simulation: &Simulation, host: usize) -> Option<IpAddr> {
    let mut hosts = simulation.tables(host, VNI).names.into_iter().filter(|(.., ip)| *ip == moving());
    let found = hosts.next();
    assert_eq!(hosts.next(), None);
    found.map(|(vtep, ..)| vtep)
}

fn conflict_message(older: &str, newer: &str) -> String {
    let id = &container_id(moving())[..12];
    format!("{id} on {older} has lost its address {} to {id} on {newer}", moving())
}

#[test]
fn a_container_that_has_moved_is_found_on_its_new_host() {
    with_containers(4, async |simulation| {
        // Host 3 has the network only while it has the container.
        disconnect(simulation, 3, 0);
        simulation.kernels[0].connect(VNI, moving());
        simulation.settle(SECOND).await;

        for to in [3, 1, 3, 2] {
            simulation.kernels[to].connect(VNI, moving());
            sleep(SECOND * 2).await;
            for host in (0..4).filter(|host| *host != to && !simulation.kernels[*host].networks().is_empty()) {
                assert_eq!(found_by(simulation, host), Some(address(to)), "host{host}");
            }
            assert_eq!(found_by(simulation, to), None, "it is on this host");
            let msg = conflict_message("this host", &format!("host{to}"));
            let reported = problems(&simulation.status(0).await);
            assert!(reported.iter().any(|problem| problem.ends_with(&msg)), "{reported:?}");

            // The restart of an agent does not make its endpoint newer.
            simulation.start(0).await;
            sleep(SECOND * 2).await;
            for host in (0..3).filter(|host| *host != to) {
                assert_eq!(found_by(simulation, host), Some(address(to)), "host{host}");
            }
            if to == 1 {
                // The old host deletes the container later.
                simulation.kernels[3].disconnect(VNI, moving());
                sleep(SECOND).await;
            }
        }

        for host in [0, 1, 3] {
            simulation.kernels[host].disconnect(VNI, moving());
        }
        sleep(SECOND).await;
        assert_eq!(simulation.difference(), None);
        assert_eq!(problems(&simulation.status(0).await), NONE);
    });
}

/// With a delay, the hosts are known before their endpoints.
#[test]
fn a_container_that_has_moved_stays_on_its_new_host_when_the_agent_there_is_restarted() {
    simulate(0, 3, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: Duration::from_millis(30), ..Conditions::default() });
        connect(simulation, 0, 0);
        for host in [2, 1] {
            simulation.kernels[host].connect(VNI, moving());
            sleep(SECOND * 3).await;
        }
        assert_eq!(found_by(simulation, 0), Some(address(1)));

        simulation.start(1).await;
        sleep(SECOND * 3).await;
        assert_eq!(found_by(simulation, 0), Some(address(1)));
    });
}

#[test]
fn an_ip_address_belongs_to_the_newer_container() {
    with_containers(3, async |simulation| {
        let mac = Mac([2, 0, 0, 0, 0, 9]);
        simulation.kernels[0].connect(VNI, moving());
        simulation.settle(SECOND).await;
        simulation.kernels[1].connect_with_mac(VNI, moving(), mac);
        sleep(SECOND).await;

        let entries = simulation.tables(2, VNI).entries;
        assert!(entries.contains(&Entry::Neighbour { ip: moving(), mac }));
        assert!(entries.contains(&Entry::Tunnel { mac: mac_of(moving()), vtep: address(0) }), "the MAC address stays");
        assert_eq!(found_by(simulation, 2), Some(address(1)));
        for (host, older, newer) in [(0, "this host", "host1"), (1, "host0", "this host"), (2, "host0", "host1")] {
            let reported = problems(&simulation.status(host).await);
            assert!(matches!(&reported[..], [msg] if msg.ends_with(&conflict_message(older, newer))), "{reported:?}");
        }
    });
}

#[test]
fn all_hosts_choose_the_same_of_two_containers_that_were_created_at_the_same_time() {
    with_containers(4, async |simulation| {
        // Neither host learns of the other's container before it advertises its own.
        simulation.lan.set_conditions(Conditions { delay: SECOND / 10, ..Conditions::default() });
        (0..2).for_each(|host| simulation.kernels[host].connect(VNI, moving()));
        sleep(SECOND * 2).await;
        let found: Vec<Option<IpAddr>> = (0..4).map(|host| found_by(simulation, host)).collect();
        assert_eq!(found, [Some(address(1)), None, Some(address(1)), Some(address(1))]);
    });
}
