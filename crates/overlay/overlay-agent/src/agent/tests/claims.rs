//! Hosts claim their host subnets.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets, Request, Response};
use ipnet::IpNet;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance, sleep};

use super::{SECOND, VNI, problems};
use crate::agent::simulation::{OverlayLinks, Simulation, container_id, network_name, simulate};
use crate::clock::CLAIM_LIFETIME_SECONDS;

/// Runs a test with hosts that have found each other.
fn with_hosts(hosts: usize, test: impl AsyncFnOnce(&mut Simulation)) {
    simulate(0, hosts, async |simulation| {
        sleep(SECOND * 2).await;
        test(simulation).await;
    });
}

/// Gives all hosts tunnel addresses that end alike, so that they prefer the same host subnet: 10.128.1.64/26.
fn make_addresses_alike(simulation: &Simulation) {
    for (kernel, number) in simulation.kernels.iter().zip(1..) {
        kernel.state().second_address = Some([10, 0, number, 5].into());
    }
}

fn request(simulation: &Simulation, host: usize) -> AdmitRequest {
    simulation.add_request(host, VNI, "10.128.0.0/18".parse().unwrap())
}

/// Asks for the host subnets of a host, as ADD does.
async fn claim(simulation: &Simulation, host: usize) -> HostSubnets {
    simulation.admit(host, request(simulation, host)).await.unwrap()
}

async fn add(simulation: &Simulation, host: usize) -> IpAddr {
    simulation.add(host, request(simulation, host)).await.unwrap()
}

async fn assert_distinct_subnets(simulation: &Simulation) {
    let mut all = BTreeSet::new();
    for host in 0..simulation.kernels.len() {
        for subnet in claim(simulation, host).await.subnets {
            assert!(all.insert(subnet), "host{host} has the subnet {subnet} of another host");
        }
    }
    assert_eq!(all.len(), simulation.kernels.len());
}

fn strings(subnets: &HostSubnets) -> Vec<String> {
    subnets.subnets.iter().map(ToString::to_string).collect()
}

#[test]
fn a_host_gets_the_subnet_that_its_address_selects_after_a_second_and_then_at_once() {
    with_hosts(3, async |simulation| {
        let start = Instant::now();
        let own = claim(simulation, 1).await;
        assert_eq!(strings(&own), ["10.128.0.128/26"]);
        assert_eq!(own.gateways, ["10.128.0.129".parse().unwrap()].into());
        assert!((SECOND..SECOND * 2).contains(&start.elapsed()));

        let start = Instant::now();
        claim(simulation, 1).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    });
}

#[test]
fn hosts_whose_addresses_end_alike_get_different_subnets() {
    claim_with_addresses_that_end_alike(5);
}

mod scale {
    #[test]
    #[ignore = "slow: make test-slow"]
    fn many_hosts_whose_addresses_end_alike_get_different_subnets() {
        super::claim_with_addresses_that_end_alike(25);
    }
}

fn claim_with_addresses_that_end_alike(hosts: usize) {
    for seconds in [1, 2] {
        simulate(0, hosts, async |simulation| {
            make_addresses_alike(simulation);
            sleep(SECOND * seconds).await;
            let requests: JoinSet<_> =
                (0..hosts).map(|host| simulation.admit(host, request(simulation, host))).collect();
            for admission in requests.join_all().await {
                admission.unwrap();
            }
            assert_distinct_subnets(simulation).await;
        });
    }
}

#[test]
fn after_a_partition_the_later_claim_gets_another_subnet() {
    with_hosts(4, async |simulation| {
        make_addresses_alike(simulation);
        simulation.partition(|host| host >= 2);
        sleep(SECOND * 5).await;
        let first = add(simulation, 0).await;
        sleep(SECOND * 5).await;
        assert_eq!(add(simulation, 2).await, first, "the hosts do not reach each other");

        simulation.partition(|_| false);
        sleep(SECOND * 10).await;
        let kept = claim(simulation, 0).await;
        let new = claim(simulation, 2).await;
        assert_eq!(strings(&kept), ["10.128.1.64/26"]);
        assert_eq!(strings(&new), ["10.128.1.128/26"]);
        // The bridge keeps its address as long as it has containers.
        assert_eq!(new.gateways, kept.gateways);
        // The container stays, and its address is not given to another one.
        assert_eq!(kept.used, [first, "10.128.1.65".parse().unwrap()].into());
        assert_eq!(BTreeSet::from([first, add(simulation, 0).await, add(simulation, 2).await]).len(), 3);

        let reported = [problems(&simulation.status(0).await), problems(&simulation.status(2).await)].concat();
        assert!(reported.iter().any(|msg| msg.contains("10.128.1.66")), "{reported:?}");
    });
}

#[test]
fn a_released_address_is_free_before_the_release_is_advertised() {
    for hosts in [1, 2] {
        with_hosts(hosts, async |simulation| {
            add(simulation, 0).await;
            let address = add(simulation, 0).await;
            for pause in [1, 5, 20, 50, 100, 300] {
                sleep(SECOND * 2).await;
                simulation.kernels[0].disconnect(VNI, address);
                sleep(Duration::from_millis(pause)).await;
                assert_eq!(add(simulation, 0).await, address, "after {pause} ms");
            }
        });
    }
}

#[test]
fn a_host_whose_subnet_is_full_gets_another_one() {
    with_hosts(2, async |simulation| {
        let mut addresses = BTreeSet::new();
        for _ in 0..150 {
            assert!(addresses.insert(add(simulation, 0).await));
        }
        assert_eq!(strings(&claim(simulation, 0).await), ["10.128.0.64/26", "10.128.0.128/26", "10.128.0.192/26"]);
    });
}

fn subtract(time: &mut Value, seconds: u64) {
    *time = (time.as_u64().unwrap() - seconds).into();
}

#[test]
fn the_subnet_of_an_unreachable_host_is_free_after_30_days_also_for_hosts_that_never_met_it() {
    simulate(0, 4, async |simulation| {
        make_addresses_alike(simulation);
        simulation.kill(3).await;
        sleep(SECOND * 2).await;
        let subnets = claim(simulation, 2).await.subnets;
        sleep(SECOND).await;
        simulation.kill(2).await;
        simulation.kernels[2].state().changed_address = Some([198, 51, 100, 3].into());
        // Longer than chitchat remembers the host.
        sleep(SECOND * 30).await;
        simulation.start(3).await;
        sleep(SECOND * 3).await;
        assert_ne!(claim(simulation, 3).await.subnets, subnets);

        // As if almost 30 days had passed. Both claims expire some seconds after the restart.
        let claim_file = format!("{VNI}.json");
        for host in [0, 1, 3] {
            simulation.stop(host).await;
            simulation.edit_state(host, "hosts.json", |hosts| {
                let absent = hosts.as_array_mut().unwrap().iter_mut().find(|host| host["name"] == "host2");
                subtract(&mut absent.unwrap()["heard"], CLAIM_LIFETIME_SECONDS - 40);
            });
        }
        simulation.edit_state(3, &claim_file, |saved| subtract(&mut saved["own"]["used"], CLAIM_LIFETIME_SECONDS - 5));
        for host in [0, 1, 3] {
            simulation.start(host).await;
        }
        sleep(SECOND * 10).await;
        assert_eq!(claim(simulation, 3).await.subnets, subnets);

        // The host returns, and does not get its host subnet back.
        simulation.edit_state(2, &claim_file, |saved| subtract(&mut saved["own"]["used"], CLAIM_LIFETIME_SECONDS));
        simulation.start(2).await;
        assert_eq!(simulation.status(2).await.subnets, BTreeSet::new());
        sleep(SECOND * 2).await;
        assert_ne!(claim(simulation, 2).await.subnets, subnets);
    });
}

#[test]
fn a_restarted_host_keeps_its_subnet_and_a_removed_network_frees_it() {
    with_hosts(3, async |simulation| {
        make_addresses_alike(simulation);
        let subnets = claim(simulation, 1).await.subnets;
        simulation.start(1).await;
        assert_eq!(claim(simulation, 1).await.subnets, subnets);
        sleep(SECOND * 3).await;
        assert_ne!(claim(simulation, 0).await.subnets, subnets);

        for host in [1, 0] {
            simulation.ask(host, Request::Forget { name: network_name(VNI) }).await;
        }
        sleep(SECOND).await;
        assert_eq!(claim(simulation, 2).await.subnets, subnets);
    });
}

#[test]
fn containers_that_0_1_0_beta_has_connected_keep_their_subnet() {
    simulate(0, 3, async |simulation| {
        make_addresses_alike(simulation);
        let gateway = "10.128.1.65/18".parse().ok();
        simulation.kernels[1].create_overlay(VNI, OverlayLinks { gateway, ..OverlayLinks::new(VNI, 1) });
        simulation.kernels[1].connect(VNI, "10.128.1.66".parse().unwrap());
        sleep(SECOND * 2).await;
        assert_eq!(strings(&claim(simulation, 0).await), ["10.128.1.128/26"]);
        assert_eq!(strings(&claim(simulation, 1).await), ["10.128.1.64/26"]);
    });
}

#[test]
fn a_requested_address_of_another_host_is_refused() {
    with_hosts(3, async |simulation| {
        let address = add(simulation, 1).await;
        sleep(SECOND).await;
        let request = AdmitRequest { requested: [address].into(), ..request(simulation, 0) };
        let error = simulation.admit(0, request.clone()).await.unwrap_err();
        let id = &container_id(address)[..12];
        assert_eq!(error, format!("network network7 (VNI 7): {address} belongs to {id} on host1"));

        // A container that was stopped a moment ago.
        simulation.kernels[1].disconnect(VNI, address);
        assert_eq!(strings(&simulation.admit(0, request).await.unwrap()), ["10.128.0.64/26"]);
    });
}

#[test]
fn a_suspended_agent_does_not_take_an_old_heartbeat_for_a_sign_of_life() {
    with_hosts(3, async |simulation| {
        let address = add(simulation, 1).await;
        let request = AdmitRequest { requested: [address].into(), ..request(simulation, 0) };
        let error = simulation.admit(0, request.clone()).await.unwrap_err();
        assert!(error.contains("10.128.0.130 belongs to"), "{error}");

        let start = Instant::now();
        let pause = async {
            sleep(SECOND / 100).await;
            advance(SECOND * 2).await;
        };
        let (admission, ()) = tokio::join!(simulation.admit(0, request), pause);
        let error = admission.unwrap_err();
        assert!(error.contains("10.128.0.130 belongs to"), "{error}");
        assert!((SECOND * 3..SECOND * 4).contains(&start.elapsed()), "{:?}", start.elapsed());
    });
}

#[test]
fn all_subnets_can_be_taken() {
    with_hosts(3, async |simulation| {
        let subnet: IpNet = "10.128.0.0/18".parse().unwrap();
        for host in 0..3 {
            let request = AdmitRequest { host_prefixes: [(subnet, 19)].into(), ..request(simulation, host) };
            let admission = simulation.admit(host, request).await;
            assert_eq!(admission.is_ok(), host < 2, "{admission:?}");
        }
    });
}

#[test]
fn copies_of_a_virtual_machine_get_different_subnets() {
    simulate(0, 3, async |simulation| {
        make_addresses_alike(simulation);
        for directory in (0..3).map(|host| simulation.state_directory(host)) {
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("id"), "7").unwrap();
        }
        sleep(SECOND * 2).await;
        assert_distinct_subnets(simulation).await;
    });
}

#[test]
fn a_removed_host_that_claims_a_subnet_around_its_return_stays_out() {
    for delay in (0..8).map(|step| SECOND / 2 * step) {
        with_hosts(3, async |simulation| {
            simulation.partition(|host| host == 2);
            sleep(SECOND * 4).await;
            let response = simulation.ask(0, Request::Remove { host: "host2".into() }).await;
            assert!(matches!(response, Response::Removed { .. }), "{response:?}");

            let reunite = async {
                sleep(delay).await;
                simulation.partition(|_| false);
            };
            let claim_later = async {
                sleep(SECOND * 2).await;
                simulation.admit(2, request(simulation, 2)).await.ok()
            };
            let ((), claimed) = tokio::join!(reunite, claim_later);
            sleep(SECOND * 6).await;

            let refusal = simulation.admit(2, request(simulation, 2)).await.unwrap_err();
            assert!(refusal.contains("was removed"), "after {delay:?}: {refusal}");
            simulation.stop(0).await;
            let saved = fs::read_to_string(simulation.state_directory(0).join("hosts.json")).unwrap();
            for subnet in claimed.into_iter().flat_map(|claimed| claimed.subnets) {
                assert!(!saved.contains(&subnet.to_string()), "after {delay:?}: {saved}");
            }
        });
    }
}
