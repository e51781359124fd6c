//! Which hosts get each other's heartbeats and endpoints.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{NONE, SECOND, VNI, assert_all_alive, connect, disconnect, problems, with_containers};
use crate::agent::simulation::{KEY, OverlayLinks, RemoteTables, address, container_address, simulate};
use crate::transport::lan::Conditions;

const OTHER_KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";

/// A status calls a network idle only if the agent has received the network's endpoints.
#[test]
fn a_host_receives_only_the_endpoints_of_its_own_networks() {
    with_containers(3, async |simulation| {
        let idle_on_host2 = async |host| simulation.status(host).await.hosts[1].idle_networks.clone();
        simulation.kernels[2].create_overlay(6, OverlayLinks::new(6, 2));
        simulation.kernels[1].connect(6, container_address(6, 1, 0));
        simulation.settle(SECOND * 3).await;
        assert_eq!(idle_on_host2(0).await, BTreeSet::new());
        assert_eq!(idle_on_host2(1).await, [6].into());

        simulation.kernels[1].disconnect_all(6);
        simulation.settle(SECOND).await;
        assert_eq!(idle_on_host2(1).await, BTreeSet::new());
    });
}

#[test]
fn a_killed_agent_is_noticed_and_its_endpoints_stay_until_the_host_is_down() {
    with_containers(4, async |simulation| {
        simulation.kill(3).await;
        sleep(SECOND * 7).await;
        for host in 0..3 {
            assert_eq!(problems(&simulation.status(host).await), ["host3 is unreachable"]);
        }
        // Longer than chitchat remembers the host.
        sleep(SECOND * 25).await;
        assert_eq!(simulation.difference(), None);

        simulation.switch_off(3).await;
        sleep(SECOND * 10).await;
        assert_eq!(simulation.difference(), None);
        assert_eq!(problems(&simulation.status(0).await), ["host3 is down"]);

        simulation.start(3).await;
        connect(simulation, 3, 0);
        simulation.settle(SECOND * 3).await;
    });
}

/// The other hosts still have the old agent's gossip state when the new agent's first heartbeat arrives.
#[test]
fn a_reboot_does_not_bring_back_the_hosts_former_containers() {
    with_containers(2, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: Duration::from_millis(30), ..Conditions::default() });
        let with_host = simulation.tables(0, VNI).entries;
        simulation.switch_off(1).await;
        sleep(SECOND * 5).await;
        let without_host = simulation.tables(0, VNI).entries;
        assert_ne!(without_host, with_host);

        simulation.start(1).await;
        for step in 0..200 {
            sleep(Duration::from_millis(20)).await;
            assert_eq!(simulation.tables(0, VNI).entries, without_host, "after {step} steps");
        }
        assert_all_alive(simulation, 0).await;
    });
}

/// The new agent meets the other hosts before it knows its own network, and gets their endpoints later still.
#[test]
fn a_new_agent_deletes_the_stale_entries_for_a_host_only_when_it_knows_all_its_endpoints() {
    with_containers(3, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: Duration::from_millis(30), ..Conditions::default() });
        let kernel = simulation.kernels[2].clone();
        let before = simulation.tables(2, VNI).entries;
        kernel.state().has_foreign_overlays = true;
        simulation.start(2).await;
        for step in 0..200 {
            if step == 100 {
                kernel.state().has_foreign_overlays = false;
                simulation.reload(2);
            }
            sleep(Duration::from_millis(20)).await;
            assert_eq!(simulation.tables(2, VNI).entries, before, "after {step} steps");
        }

        disconnect(simulation, 1, 0);
        simulation.settle(SECOND).await;
    });
}

#[test]
fn a_host_that_has_lost_its_networks_while_the_agent_did_not_run_says_so() {
    with_containers(3, async |simulation| {
        simulation.kill(2).await;
        disconnect(simulation, 2, 0);
        simulation.start(2).await;
        simulation.settle(SECOND * 3).await;
        assert_all_alive(simulation, 0).await;
    });
}

#[test]
fn the_cluster_survives_a_restart_of_all_its_seeds() {
    with_containers(5, async |simulation| {
        for seed in [0, 1] {
            simulation.kill(seed).await;
        }
        sleep(SECOND * 10).await;
        connect(simulation, 4, 1);
        for seed in [0, 1] {
            simulation.start(seed).await;
        }
        simulation.settle(SECOND * 3).await;
    });
}

#[test]
fn a_host_that_one_other_cannot_reach_is_alive() {
    with_containers(5, async |simulation| {
        simulation.lan.cut(address(2), address(3), true);
        let start = Instant::now();
        while start.elapsed() < SECOND * 20 {
            tokio::join!(assert_all_alive(simulation, 2), assert_all_alive(simulation, 3), sleep(SECOND / 5));
        }
        connect(simulation, 2, 1);
        simulation.settle(SECOND * 2).await;
    });
}

#[test]
fn keys_are_rotated_while_the_agents_run() {
    with_containers(3, async |simulation| {
        for (keys, number) in [vec![KEY, OTHER_KEY], vec![OTHER_KEY, KEY], vec![OTHER_KEY]].into_iter().zip(1..) {
            simulation.keys = keys;
            for host in 0..3 {
                simulation.reload(host);
                connect(simulation, host, number);
                sleep(SECOND * 3).await;
                assert_eq!(simulation.difference(), None);
                for host in 0..3 {
                    assert_all_alive(simulation, host).await;
                }
            }
        }
        let status = simulation.status(0).await;
        assert_eq!(status.refused_datagrams.get("WrongKey"), None);
        assert_eq!(problems(&status), NONE);
    });
}

#[test]
fn a_host_with_another_key_is_reported() {
    simulate(0, 2, async |simulation| {
        simulation.keys = vec![OTHER_KEY];
        simulation.start(1).await;
        (0..2).for_each(|host| connect(simulation, host, 0));
        sleep(SECOND * 4).await;
        let reported = problems(&simulation.status(0).await);
        assert_eq!(reported, ["192.0.2.2 uses another key", "seed 192.0.2.2 does not answer"]);
        assert_eq!(simulation.tables(0, VNI), RemoteTables::default());
    });
}
