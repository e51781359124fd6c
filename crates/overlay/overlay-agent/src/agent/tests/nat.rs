//! Hosts behind NAT, and hosts whose address changes.

use std::time::Duration;

use agent_protocol::{OverlayDefinition, Request};
use tokio::time::sleep;

use super::{NONE, SECOND, assert_all_alive, connect, problems};
use crate::agent::simulation::simulate;
use crate::host::is_wireguard_address;

/// The seeds have no WireGuard, so they only answer the hosts behind NAT.
#[test]
fn two_hosts_with_the_same_address_behind_different_nats_are_told_apart() {
    simulate(0, 4, async |simulation| {
        for host in [2, 3] {
            let mut state = simulation.kernels[host].state();
            state.changed_address = Some([192, 168, 1, 2].into());
            state.router = Some(([203, 0, 113, host as u8], 1024).into());
            // This stands for the WireGuard address, which an encrypted network has as its tunnel address.
            state.second_address = Some([198, 51, 100, host as u8].into());
        }
        sleep(SECOND * 3).await;
        let status = simulation.status(0).await;
        assert!(!status.hosts.iter().any(|host| is_wireguard_address(host.address.ip())), "no network is encrypted");
        assert!(problems(&status).iter().any(|msg| msg.contains("(192.168.1.2) is behind NAT")), "{status:?}");

        for host in [2, 3] {
            let network = OverlayDefinition { name: "secret".into(), vni: 100, encrypted: true, ..Default::default() };
            simulation.ask(host, Request::Define(network)).await;
        }
        sleep(SECOND).await;
        (0..4).for_each(|host| connect(simulation, host, 0));
        simulation.settle(SECOND * 10).await;
        // Until the earlier address is forgotten.
        sleep(SECOND * 3).await;
        for host in [0, 2, 3] {
            assert_eq!(problems(&simulation.status(host).await), NONE, "host{host}");
        }
        let hosts = simulation.status(0).await.hosts;
        assert_eq!(hosts.iter().filter(|host| is_wireguard_address(host.address.ip())).count(), 2);
    });
}

/// An encrypted network keeps its tunnel address.
#[test]
fn containers_stay_connected_when_the_address_of_their_host_changes_but_not_its_tunnel_address() {
    simulate(0, 4, async |simulation| {
        simulation.kernels[3].state().second_address = Some([203, 0, 113, 4].into());
        (0..4).for_each(|host| connect(simulation, host, 0));
        simulation.settle(SECOND * 3).await;
        for address in [[198, 51, 100, 7], [192, 0, 2, 99], [198, 51, 100, 7]] {
            simulation.kernels[3].state().changed_address = Some(address.into());
            simulation.reload(3);
            for _ in 0..200 {
                sleep(Duration::from_millis(20)).await;
                assert_eq!(simulation.difference(), None);
            }
            assert_all_alive(simulation, 0).await;
            assert!(simulation.status(0).await.hosts.iter().any(|host| host.address == (address, 4794).into()));
        }
    });
}
