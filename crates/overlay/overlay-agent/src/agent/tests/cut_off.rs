//! What a host may conclude from the silence of other hosts.

use agent_protocol::{LinkSettings, Request, Response};
use serde_json::json;
use tokio::time::sleep;

use super::definitions::{create, find, name, remove, vni};
use super::{SECOND, with_containers};
use crate::agent::simulation::{Simulation, address, check_request, simulate};
use crate::clock::unix_time;

const OLD_PORT: u16 = 4000;
const NEW_PORT: u16 = 4001;

/// Asks whether a host may use the first network with `port`, as `network create` and ADD do.
async fn admit(simulation: &Simulation, host: usize, port: u16) -> Result<(), String> {
    let settings = LinkSettings { name: name(0), port, mtu: 1450, subnets: [].into(), encrypted: false };
    simulation.admit(host, check_request(vni(0), settings, address(host))).await.map(drop)
}

async fn remove_host(simulation: &Simulation, host: usize) -> Result<(), String> {
    match simulation.ask(0, Request::Remove { host: format!("host{host}") }).await {
        Response::Refused { error, temporary } => {
            assert!(temporary, "{error:?}");
            Err(error.msg)
        }
        _ => Ok(()),
    }
}

/// Separates the hosts from `first` on from the others, and waits until both sides have noticed.
pub(super) async fn cut_off(simulation: &Simulation, first: usize) {
    sleep(SECOND * 2).await;
    simulation.partition(|host| host >= first);
    sleep(SECOND * 6).await;
}

async fn reunite(simulation: &Simulation) {
    simulation.partition(|_| false);
    sleep(SECOND * 60).await;
}

#[test]
fn hosts_that_are_cut_off_cannot_change_the_network_of_the_others() {
    for (hosts, first_cut_off) in [(2, 1), (3, 2), (4, 2), (5, 3)] {
        with_containers(hosts, async |simulation| {
            let last = hosts - 1;
            create(simulation, 0, 0, OLD_PORT).await;
            sleep(SECOND).await;
            create(simulation, last, 0, OLD_PORT).await;
            cut_off(simulation, first_cut_off).await;

            remove(simulation, last, 0).await;
            let refusal = admit(simulation, last, NEW_PORT).await.unwrap_err();
            assert!(refusal.contains("reaches too few hosts"), "{refusal}");
            // A command that has passed the check just before the outage still reports its network.
            create(simulation, last, 0, NEW_PORT).await;

            reunite(simulation).await;
            assert_eq!(admit(simulation, 0, OLD_PORT).await, Ok(()), "{hosts} hosts");
            let error = admit(simulation, last, NEW_PORT).await.unwrap_err();
            assert!(error.contains("the port is 4001 on this host and 4000 on host"), "{hosts} hosts: {error}");
        });
    }
}

#[test]
fn a_host_that_is_cut_off_yields_to_a_copy_that_it_could_not_see() {
    with_containers(3, async |simulation| {
        create(simulation, 2, 0, OLD_PORT).await;
        cut_off(simulation, 2).await;
        create(simulation, 0, 0, OLD_PORT).await;

        for _ in 0..3 {
            remove(simulation, 2, 0).await;
            assert_eq!(admit(simulation, 2, NEW_PORT).await, Ok(()));
            create(simulation, 2, 0, NEW_PORT).await;
            sleep(SECOND * 3).await;
        }

        reunite(simulation).await;
        assert_eq!(admit(simulation, 0, OLD_PORT).await, Ok(()));
        let error = admit(simulation, 2, NEW_PORT).await.unwrap_err();
        assert!(error.contains("the port is 4001 on this host and 4000 on host"), "{error}");
    });
}

#[test]
fn a_new_name_of_a_host_that_is_cut_off_yields_to_the_same_name_of_the_others() {
    with_containers(3, async |simulation| {
        cut_off(simulation, 2).await;
        create(simulation, 2, 0, NEW_PORT).await;
        sleep(SECOND * 3).await;
        create(simulation, 0, 0, OLD_PORT).await;

        reunite(simulation).await;
        assert_eq!(find(simulation, 1, 0).await.0.unwrap().port, OLD_PORT);
    });
}

#[test]
fn hosts_that_are_cut_off_together_share_a_new_network() {
    with_containers(4, async |simulation| {
        cut_off(simulation, 2).await;
        create(simulation, 2, 0, NEW_PORT).await;
        sleep(SECOND).await;
        let (network, is_binding) = find(simulation, 3, 0).await;
        assert_eq!((network.unwrap().port, is_binding), (NEW_PORT, true));
        assert_eq!(admit(simulation, 3, NEW_PORT).await, Ok(()));
        let error = admit(simulation, 3, OLD_PORT).await.unwrap_err();
        assert!(error.contains("the port is 4000 on this host and 4001 on host"), "{error}");
    });
}

/// The agent is not notified if the user edits the network's file, or if podman removes the network.
#[test]
fn a_host_that_is_cut_off_can_change_a_new_network_that_only_it_has() {
    with_containers(2, async |simulation| {
        cut_off(simulation, 1).await;
        create(simulation, 1, 0, OLD_PORT).await;
        assert_eq!(admit(simulation, 1, NEW_PORT).await, Ok(()));
    });
}

#[test]
fn the_change_of_a_host_that_is_cut_off_stays_if_no_other_host_has_the_network() {
    with_containers(2, async |simulation| {
        create(simulation, 1, 0, OLD_PORT).await;
        cut_off(simulation, 1).await;
        remove(simulation, 1, 0).await;
        create(simulation, 1, 0, NEW_PORT).await;

        reunite(simulation).await;
        assert_eq!(find(simulation, 0, 0).await.0.unwrap().port, NEW_PORT);
        assert_eq!(admit(simulation, 1, NEW_PORT).await, Ok(()));
    });
}

#[test]
fn most_hosts_can_change_a_network_while_one_is_cut_off() {
    with_containers(3, async |simulation| {
        create(simulation, 0, 0, OLD_PORT).await;
        sleep(SECOND).await;
        create(simulation, 2, 0, OLD_PORT).await;
        cut_off(simulation, 2).await;
        remove(simulation, 0, 0).await;
        assert_eq!(admit(simulation, 0, NEW_PORT).await, Ok(()));
        create(simulation, 0, 0, NEW_PORT).await;

        reunite(simulation).await;
        assert_eq!(find(simulation, 1, 0).await.0.unwrap().port, NEW_PORT);
    });
}

#[test]
fn hosts_that_are_not_listed_any_more_do_not_cut_off_the_running_ones() {
    for (seconds_down, is_cut_off) in [(2 * 24 * 3600, false), (100, true)] {
        with_containers(2, async |simulation| {
            for host in 0..2 {
                create(simulation, host, 0, OLD_PORT).await;
                sleep(SECOND).await;
            }
            simulation.stop(0).await;
            simulation.edit_state(0, "hosts.json", |hosts| {
                for id in [10, 11] {
                    let address = format!("192.0.2.{id}:4794");
                    let heard = unix_time() - seconds_down;
                    let host = json!({
                        "id": id, "name": "old", "address": address, "heard": heard, "tunnels": {}, "claims": {},
                    });
                    hosts.as_array_mut().unwrap().push(host);
                }
            });
            simulation.start(0).await;
            sleep(SECOND * 4).await;

            remove(simulation, 0, 0).await;
            let error = admit(simulation, 0, NEW_PORT).await.err();
            assert_eq!(error.is_some(), is_cut_off, "down for {seconds_down} s");
            assert!(error.as_ref().is_none_or(|error| error.contains("reaches too few hosts")), "{error:?}");
        });
    }
}

#[test]
fn a_host_whose_agent_has_stopped_can_be_removed_only_after_a_minute() {
    with_containers(2, async |simulation| {
        simulation.stop(1).await;
        for _ in 0..11 {
            sleep(SECOND * 5).await;
            assert!(remove_host(simulation, 1).await.unwrap_err().contains("is not down"));
        }
        sleep(SECOND * 6).await;
        assert_eq!(remove_host(simulation, 1).await, Ok(()));
    });
}

#[test]
fn a_host_without_containers_can_be_removed_sooner() {
    simulate(0, 2, async |simulation| {
        sleep(SECOND * 4).await;
        simulation.stop(1).await;
        sleep(SECOND * 15).await;
        assert!(remove_host(simulation, 1).await.unwrap_err().contains("is not down"));
        sleep(SECOND * 6).await;
        assert_eq!(remove_host(simulation, 1).await, Ok(()));
    });
}

#[test]
fn a_new_agent_removes_a_host_that_is_off_but_not_one_whose_agent_has_stopped() {
    with_containers(3, async |simulation| {
        simulation.stop(1).await;
        simulation.switch_off(2).await;
        simulation.stop(0).await;
        simulation.start(0).await;
        sleep(SECOND * 4).await;
        assert!(remove_host(simulation, 1).await.unwrap_err().contains("is not down"));
        assert_eq!(remove_host(simulation, 2).await, Ok(()));

        sleep(SECOND * 60).await;
        assert_eq!(remove_host(simulation, 1).await, Ok(()));
    });
}

/// Each new agent process passes the dead host's state on for some seconds, so a series of restarts preserves it.
#[test]
fn a_new_agent_does_not_take_the_last_state_of_a_removed_host_for_its_return() {
    with_containers(3, async |simulation| {
        simulation.switch_off(2).await;
        sleep(SECOND * 4).await;
        assert_eq!(remove_host(simulation, 2).await, Ok(()));
        for restart in 0..20 {
            simulation.stop(restart % 2).await;
            simulation.start(restart % 2).await;
            sleep(SECOND * 4).await;
        }

        sleep(SECOND * 10).await;
        for host in 0..2 {
            assert_eq!(simulation.status(host).await.hosts.len(), 1, "host{host}");
        }
    });
}

#[test]
fn a_host_that_was_paused_does_not_bring_back_a_host_that_was_removed_meanwhile() {
    with_containers(3, async |simulation| {
        simulation.stall(1, SECOND * 80);
        sleep(SECOND).await;
        simulation.switch_off(2).await;
        sleep(SECOND * 4).await;
        assert_eq!(remove_host(simulation, 2).await, Ok(()));

        sleep(SECOND * 90).await;
        for host in 0..2 {
            assert_eq!(simulation.status(host).await.hosts.len(), 1, "host{host}");
        }
    });
}
