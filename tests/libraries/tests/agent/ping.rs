//! Tests of the pings that show whether a host without heartbeats is still up.

use std::net::IpAddr;
use std::time::Duration;

use cnm_tests::cluster::{Cluster, Family, Node};
use overlay_agent::probe::ping::{path_mtu, round_trip};

use crate::block_on;

const LIMIT: Duration = Duration::from_millis(1500);

fn ping(cluster: &Cluster, host: IpAddr) -> Option<Duration> {
    cluster.host(1).enter(|| block_on(round_trip(host, LIMIT))).expect("a raw socket can be opened")
}

#[test]
fn a_host_answers_until_it_is_stopped() {
    let mut cluster = Cluster::with_hosts(3);
    let vteps = Family::ALL.map(|family| [2, 3].map(|number| cluster.host(number).vtep(family)));
    for vtep in vteps.iter().flatten() {
        // Resolves the MAC addresses on the way.
        cluster.host(1).assert_reaches(vtep);
        assert!(ping(&cluster, *vtep).is_some(), "{vtep}");
    }
    cluster.stop(2);
    for [stopped, running] in vteps {
        assert_eq!(ping(&cluster, stopped), None, "{stopped}");
        assert!(ping(&cluster, running).is_some(), "{running}");
    }
}

/// Makes a host drop the next pings that it receives.
fn drop_requests(host: &Node, count: u32) {
    for line in [
        "add table ip test",
        "add chain ip test input { type filter hook input priority 0 ; }",
        &format!("add rule ip test input icmp type echo-request limit rate 1/day burst {count} packets counter drop"),
    ] {
        host.run(&format!("nft {line}"));
    }
}

#[test]
fn a_lost_request_is_repeated() {
    let cluster = Cluster::with_hosts(2);
    let vtep = cluster.host(2).vtep(Family::V4);
    cluster.host(1).assert_reaches(vtep);
    drop_requests(cluster.host(2), 2);
    assert!(ping(&cluster, vtep).is_some());
    let rules = cluster.host(2).run("nft list table ip test");
    assert!(rules.contains("counter packets 2 "), "{rules}");
}

#[test]
fn a_path_that_was_interrupted_has_its_real_mtu() {
    let cluster = Cluster::with_hosts(2);
    let vtep = cluster.host(2).vtep(Family::V4);
    cluster.host(1).assert_reaches(vtep);
    // As many requests are dropped as are sent of one size.
    drop_requests(cluster.host(2), 5);
    let mtu = cluster.host(1).enter(|| block_on(path_mtu(vtep, 1500))).expect("a raw socket can be opened");
    assert_eq!(mtu, Some(1500));
    let rules = cluster.host(2).run("nft list table ip test");
    assert!(rules.contains("counter packets 5 "), "{rules}");
}

#[test]
fn an_address_without_a_route_does_not_answer() {
    let host = cnm_tests::Host::new();
    let time = host.enter(|| block_on(round_trip(IpAddr::from([192, 0, 2, 9]), LIMIT))).unwrap();
    assert_eq!(time, None);
}

#[test]
fn the_largest_packet_on_a_path_is_found() {
    let cluster = Cluster::with_hosts(2);
    let (first, second) = (cluster.host(1), cluster.host(2));
    let measure = |vtep| first.enter(|| block_on(path_mtu(vtep, 1500))).expect("a raw socket can be opened");
    for vtep in Family::ALL.map(|family| second.vtep(family)) {
        first.assert_reaches(vtep);
        assert_eq!(measure(vtep), Some(1500), "{vtep}");
        // A router on the way.
        cluster.router().run(&format!("ip link set {} mtu 1347", second.port(0)));
        assert_eq!(measure(vtep), Some(1347), "{vtep}");
        // The interface of this host.
        first.run(&format!("ip link set {} mtu 1300", first.uplink(0)));
        assert_eq!(measure(vtep), Some(1300), "{vtep}");
        first.run(&format!("ip link set {} mtu 1500", first.uplink(0)));
        cluster.router().run(&format!("ip link set {} mtu 1500", second.port(0)));
    }
    assert_eq!(measure(IpAddr::from([198, 18, 200, 1])), None);
}
