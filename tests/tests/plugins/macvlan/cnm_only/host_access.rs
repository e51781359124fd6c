//! `hostAccess` and `hostAddress`: an interface with which the host reaches its containers.

use cnm_tests::{Host, Lan};
use serde_json::json;

use super::{host_access_network, links};

#[test]
fn the_host_and_its_containers_reach_each_other() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let routes = host.routes().len();
    let (one, first) = host.attach(&host_access_network(), "one");
    let (two, second) = host.attach(&host_access_network(), "two");
    for result in [&first, &second] {
        for address in result.addresses() {
            host.assert_reaches(address.addr());
        }
    }
    for endpoint in [&one, &two] {
        endpoint.assert_reaches("10.1.2.130");
        endpoint.assert_reaches("fd00:1:2::130");
        endpoint.assert_reaches("198.51.100.2");
    }
    lan.station.assert_reaches("10.1.2.130");
    host.assert_reaches("10.1.2.20");
    host.assert_reaches("198.51.100.2");
    assert_eq!(host.address_texts("eth0"), ["10.1.2.10/24", "fd00:1:2::10/64"]);
    assert!(host.routes().len() > routes);
}

/// If it answered for all of the host's addresses, other machines would send packets for the host's `eth0` to the new
/// interface.
#[test]
fn the_hosts_interface_answers_arp_only_for_its_own_address() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let mut capture = lan.station.capture();
    let (_one, result) = host.attach(&host_access_network(), "one");
    host.assert_reaches(result.ip());
    lan.station.run("ip neigh flush all");
    lan.station.assert_reaches("10.1.2.10");
    lan.station.assert_reaches("10.1.2.130");
    let mac = |name: &str| host.link(name).mac;
    let name = links(&host, "mv-").pop().expect("the host's interface on the network");
    let (parent, shim) = (mac("eth0"), mac(&name));
    assert_eq!(lan.station.neighbour("10.1.2.10"), Some(parent));
    // A ping from the host's other address gets no answer, but the ARP request must still have the interface's own
    // address.
    host.run(&format!("ip neigh flush dev {name}"));
    host.try_run(&format!("ping -n -q -c 1 -W 1 -I 10.1.2.10 {}", result.ip()));
    // Look at the frames, not at the station's ARP table: it keeps the first answer and ignores later ones.
    let senders: Vec<[u8; 4]> = capture
        .frames()
        .iter()
        .filter(|frame| frame.bytes[12..14] == [0x08, 0x06] && frame.source_mac() == shim)
        .map(|frame| frame.bytes[28..32].try_into().expect("four bytes"))
        .collect();
    assert!(senders.len() >= 2, "there must be an ARP request and an ARP reply: {senders:?}");
    assert!(senders.iter().all(|sender| *sender == [10, 1, 2, 130]), "{senders:?}");
}

#[test]
fn check_finds_changes_of_the_hosts_interface() {
    for damage in ["ip addr del 10.1.2.130/32 dev", "ip link del", "ip route flush dev", "ip link set down dev"] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (one, result) = host.attach(&host_access_network(), "one");
        let conf = host_access_network().prev_result(&result);
        host.check(&conf, &one).succeeds_silently();
        let shim = links(&host, "mv-").pop().expect("the host's interface on the network");
        host.run(&format!("{damage} {shim}"));
        host.check(&conf, &one).fails().assert_contains(&["on the host"]);
    }
}

#[test]
fn an_address_that_the_host_already_has_is_refused() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&host_access_network());
    let one = host.sandbox("one");
    let conf = host_access_network().with("hostAddress", "10.1.2.10");
    let before = host.snapshot();
    host.add(&conf, &one).fails().assert_contains(&["10.1.2.10", "taken", "eth0"]);
    host.del(&conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn the_host_address_can_be_ipv6_only() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, result) = host.attach(&host_access_network().with("hostAddress", json!(["fd00:1:2::130"])), "one");
    host.assert_reaches(result.addresses()[1].addr());
    host.assert_cannot_reach(result.ip());
    one.assert_reaches("fd00:1:2::130");
}
