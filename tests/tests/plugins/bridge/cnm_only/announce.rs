//! Neighbours learn the MAC address of a new container that has the address of an old one.

use cnm_tests::{Conf, Host, eventually};

use crate::bridge::{dual_stack_network, ipv4_network};

#[test]
fn with_nat_a_reused_address_keeps_its_mac() {
    let host = Host::new();
    // The subnet has few addresses, so that the old one is soon assigned again.
    let web = Conf::bridge("web").version("1.1.0").with_nat().subnet("10.1.2.0/29");
    let (one, _) = host.attach(&web, "one");
    let (old, first) = host.attach(&web, "old");
    one.assert_reaches(first.ip());
    let remembered = one.neighbour(&first.ip().to_string());
    assert!(remembered.is_some() && remembered == first.mac("eth0"));
    host.del(&web.clone().prev_result(&first), &old).succeeds_silently();
    let mut capture = one.capture();
    let new = (0..8).find_map(|number| {
        let (sandbox, result) = host.attach(&web, &format!("new{number}"));
        let same = result.ip() == first.ip();
        host.del(&web.clone().prev_result(&result), &sandbox).succeeds_silently();
        same.then_some(result)
    });
    assert_eq!(new.expect("the address is assigned again").mac("eth0"), remembered);
    assert!(!capture.frames().iter().any(|frame| frame.announced_address().is_some()), "no address is announced");
}

#[test]
fn add_corrects_stale_arp_entries() {
    let host = Host::new();
    let (one, _) = host.attach(&ipv4_network(), "one");
    one.run("ip neigh replace 10.1.2.77 lladdr 02:00:00:00:00:99 dev eth0 nud reachable");
    let two = host.sandbox("two");
    let result = host.call("ADD", &ipv4_network(), &two).args("IgnoreUnknown=1;IP=10.1.2.77").run().result();
    assert_eq!(result.ip().to_string(), "10.1.2.77");
    let mac = result.mac("eth0");
    eventually("the ARP entry is corrected", || match one.neighbour("10.1.2.77") {
        updated if updated == mac => Ok(()),
        other => Err(format!("it is {other:?}, not {mac:?}")),
    });
    one.assert_reaches("10.1.2.77");
}

#[test]
fn add_sends_a_gratuitous_arp() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network(), "one");
    let mut capture = one.capture();
    let (_two, result) = host.attach(&dual_stack_network(), "two");
    let address = result.ip();
    let frame = capture.wait_for("a gratuitous ARP packet", |frame| frame.announced_address() == Some(address));
    assert_eq!(Some(frame.source_mac()), result.mac("eth0"));
}

#[test]
fn add_corrects_stale_ipv6_neighbour_entries() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network(), "one");
    one.run("ip neigh replace fd00:1:2::77 lladdr 02:00:00:00:00:99 dev eth0 nud reachable");
    let two = host.sandbox("two");
    let conf = dual_stack_network().with("args", serde_json::json!({ "cni": { "ips": ["fd00:1:2::77"] } }));
    let result = host.add(&conf, &two).result();
    let mac = result.mac("eth0");
    eventually("the neighbour entry is corrected", || match one.neighbour("fd00:1:2::77") {
        updated if updated == mac => Ok(()),
        other => Err(format!("it is {other:?}, not {mac:?}")),
    });
    one.assert_reaches("fd00:1:2::77");
}

#[test]
fn add_sends_an_unsolicited_neighbour_advertisement() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network(), "one");
    let mut capture = one.capture();
    let (_two, result) = host.attach(&dual_stack_network(), "two");
    let address = result.addresses()[1].addr();
    let frame = capture.wait_for("an unsolicited advertisement", |frame| frame.announced_address() == Some(address));
    assert_eq!(Some(frame.source_mac()), result.mac("eth0"));
}
