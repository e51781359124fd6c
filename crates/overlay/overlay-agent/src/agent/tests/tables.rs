//! The entries, the firewall and the names that an agent writes.

use std::time::Duration;

use tokio::time::sleep;

use super::{AT_ONCE, SECOND, VNI, connect, disconnect, with_containers};
use crate::agent::simulation::{RemoteTables, container_address, simulate};
use crate::clock::RESTART_GRACE_PERIOD;
use crate::transport::lan::Conditions;

#[test]
fn each_change_of_a_container_reaches_the_other_hosts_at_once() {
    with_containers(3, async |simulation| {
        for number in 1..=10 {
            connect(simulation, 1, number);
            simulation.settle(AT_ONCE).await;
            // The changes fall on different times between the ticks of the timers.
            sleep(Duration::from_millis(130)).await;
            disconnect(simulation, 1, number - 1);
            simulation.settle(AT_ONCE).await;
        }
    });
}

#[test]
fn a_container_that_moves_is_found_on_its_new_host() {
    with_containers(3, async |simulation| {
        let address = container_address(VNI, 0, 1);
        simulation.kernels[0].connect(VNI, address);
        simulation.settle(AT_ONCE).await;

        simulation.kernels[1].connect(VNI, address);
        sleep(SECOND).await;
        simulation.kernels[0].disconnect(VNI, address);
        simulation.settle(AT_ONCE).await;
    });
}

#[test]
fn what_another_program_has_deleted_is_restored() {
    with_containers(2, async |simulation| {
        simulation.kernels[0].reset_firewall();
        assert!(simulation.difference().is_some());
        simulation.settle(SECOND / 5).await;

        simulation.kernels[0].flush_entries();
        assert!(simulation.difference().is_some());
        simulation.settle(SECOND * 10).await;
    });
}

#[test]
fn a_dead_host_is_forgotten_within_three_seconds_and_returns() {
    with_containers(3, async |simulation| {
        simulation.switch_off(2).await;
        simulation.settle(SECOND * 3).await;

        simulation.start(2).await;
        connect(simulation, 2, 1);
        simulation.settle(SECOND * 3).await;
    });
}

#[test]
fn the_containers_of_a_host_stay_while_its_agent_is_stopped() {
    with_containers(2, async |simulation| {
        simulation.kill(1).await;
        for _ in 0..RESTART_GRACE_PERIOD.as_secs() + 20 {
            sleep(SECOND).await;
            assert_eq!(simulation.difference(), None);
        }
    });
}

#[test]
fn no_table_changes_while_an_agent_is_restarted() {
    with_containers(3, async |simulation| {
        simulation.start(1).await;
        for _ in 0..300 {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(simulation.difference(), None);
        }
    });
}

#[test]
fn a_new_agent_keeps_the_entries_for_a_silent_host_for_a_minute() {
    with_containers(2, async |simulation| {
        let before = simulation.tables(0, VNI);
        simulation.kill(1).await;
        simulation.start(0).await;
        sleep(RESTART_GRACE_PERIOD - SECOND).await;
        assert_eq!(simulation.tables(0, VNI), before);

        sleep(SECOND * 12).await;
        assert_eq!(simulation.tables(0, VNI), RemoteTables::default());
    });
}

#[test]
fn a_new_agent_deletes_the_entries_for_a_container_that_was_removed_before_its_start() {
    with_containers(2, async |simulation| {
        connect(simulation, 1, 1);
        simulation.settle(AT_ONCE).await;
        simulation.kill(0).await;
        disconnect(simulation, 1, 1);
        simulation.start(0).await;
        simulation.settle(SECOND * 2).await;
    });
}

#[test]
fn a_host_that_has_left_the_network_before_the_start_of_an_agent_is_forgotten() {
    with_containers(3, async |simulation| {
        simulation.kill(0).await;
        disconnect(simulation, 2, 0);
        simulation.start(0).await;
        simulation.settle(SECOND * 2).await;
    });
}

/// The host's containers arrive after its announcement, so no full update sees them. When it has left, it lists its
/// tunnel address no more.
#[test]
fn a_host_that_comes_and_leaves_in_the_first_minute_of_an_agent_is_forgotten() {
    simulate(0, 2, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: SECOND / 100, ..Conditions::default() });
        simulation.kill(1).await;
        connect(simulation, 0, 0);
        sleep(SECOND * 2).await;

        simulation.kernels[1].state().second_address = Some([198, 51, 100, 2].into());
        connect(simulation, 1, 0);
        simulation.start(1).await;
        simulation.settle(SECOND * 3).await;
        disconnect(simulation, 1, 0);
        simulation.settle(SECOND).await;
    });
}

#[test]
fn a_host_that_comes_and_dies_in_the_first_minute_of_an_agent_is_forgotten() {
    with_containers(2, async |simulation| {
        simulation.switch_off(1).await;
        simulation.settle(SECOND * 3).await;
        simulation.start(0).await;
        simulation.start(1).await;
        connect(simulation, 1, 0);
        simulation.settle(SECOND * 3).await;

        simulation.switch_off(1).await;
        simulation.settle(SECOND * 3).await;
    });
}

#[test]
fn the_firewall_refuses_the_last_other_host_when_it_leaves_in_the_first_minute_of_an_agent() {
    with_containers(2, async |simulation| {
        disconnect(simulation, 1, 0);
        simulation.settle(AT_ONCE).await;
    });
}

/// Host 1 still passes on the dead host's announcement, so the new agent takes that host for alive at first. Its
/// containers never arrive, because host 1 is not in the network.
#[test]
fn a_new_agent_forgets_a_dead_host_of_which_it_learns_by_gossip() {
    with_containers(3, async |simulation| {
        disconnect(simulation, 1, 0);
        sleep(SECOND).await;
        simulation.switch_off(2).await;
        simulation.settle(SECOND * 3).await;

        simulation.start(0).await;
        sleep(SECOND * 8).await;
        assert_eq!(simulation.difference(), None);
    });
}

#[test]
fn the_names_of_a_container_stay_advertised_while_their_file_cannot_be_read() {
    with_containers(2, async |simulation| {
        let files = &simulation.names[1];
        files.local.borrow_mut().insert(container_address(VNI, 1, 0), vec!["db".to_owned()]);
        for is_unreadable in [false, true] {
            files.is_unreadable.set(is_unreadable);
            sleep(SECOND * 11).await;
            let endpoints = &simulation.status(0).await.networks[0].endpoints;
            assert!(endpoints.iter().any(|listed| listed.endpoint.names.contains(&"db".to_owned())), "{endpoints:?}");
            assert_eq!(simulation.status(1).await.problems.len(), usize::from(is_unreadable));
        }
    });
}
