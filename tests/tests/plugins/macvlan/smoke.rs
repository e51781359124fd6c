//! Traffic of macvlan containers with the LAN, other hosts and each other.

use cnm_tests::{Conf, Host, Lan, OUTSIDE, eventually};
use serde_json::json;

use crate::macvlan::{dual_stack_network, ipv4_network};

#[test]
fn containers_reach_the_lan_and_the_outside_and_are_reached() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, result) = host.attach(&dual_stack_network(), "one");
    for address in ["10.1.2.20", "fd00:1:2::20"].into_iter().chain(OUTSIDE) {
        one.assert_reaches(address);
    }
    for address in result.addresses() {
        lan.station.assert_reaches(address.addr());
        lan.router.assert_reaches(address.addr());
    }
}

#[test]
fn containers_of_two_hosts_reach_each_other() {
    let (host, other) = (Host::new(), Host::new());
    let lan = Lan::new(&host);
    lan.connect(&other, 11);
    let (one, _) = host.attach(&dual_stack_network(), "one");
    // The hosts do not share reserved addresses, so each needs its own range.
    let range = json!([{ "subnet": crate::macvlan::V4, "rangeStart": "10.1.2.200", "rangeEnd": "10.1.2.220" }]);
    let (two, result) = other.attach(&Conf::macvlan("lan").range_set(range), "two");
    one.assert_reaches(result.ip());
    two.assert_reaches("10.1.2.100");
    lan.station.assert_reaches(result.ip());
}

#[test]
fn the_mode_decides_whether_containers_reach_each_other() {
    for (mode, direct, reflected) in [("bridge", true, true), ("vepa", false, true), ("private", false, false)] {
        // `reflected`: whether the containers reach each other if the switch sends frames back (hairpin).
        let host = Host::new();
        let lan = Lan::new(&host);
        let conf = crate::macvlan::ipv4_network().with("mode", mode);
        let (one, first) = host.attach(&conf, "one");
        let (_two, second) = host.attach(&conf, "two");
        lan.station.assert_reaches(first.ip());
        lan.station.assert_reaches(second.ip());
        if direct {
            one.assert_reaches(second.ip());
        } else {
            one.assert_cannot_reach(second.ip());
        }
        lan.switch.run("ip link set port1 type bridge_slave hairpin on");
        one.run("ip neigh flush all");
        if reflected {
            one.assert_reaches(second.ip());
        } else {
            one.assert_cannot_reach(second.ip());
        }
    }
}

#[test]
fn a_passthru_container_has_the_masters_mac() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, result) = host.attach(&crate::macvlan::ipv4_network().with("mode", "passthru"), "one");
    assert_eq!(one.link("eth0").mac, host.link("eth0").mac);
    lan.station.assert_reaches(result.ip());
    one.assert_reaches("10.1.2.1");
}

/// The kernel does not forward frames between a macvlan and its parent.
#[test]
fn the_host_and_the_container_cannot_reach_each_other() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, result) = host.attach(&ipv4_network(), "one");
    host.assert_cannot_reach(result.ip());
    one.assert_cannot_reach("10.1.2.10");
}

/// A capture needs a larger socket buffer than a user namespace may have.
mod real_root {
    use super::*;

    #[test]
    fn add_announces_the_address_in_the_lan() {
        let host = Host::new();
        assert_announced(&host, &Lan::new(&host), &ipv4_network(), &["10.1.2.100"]);
    }
}

/// Checks that ADD corrects stale neighbour entries for these addresses by an announcement.
#[track_caller]
pub(crate) fn assert_announced(host: &Host, lan: &Lan, conf: &Conf, addresses: &[&str]) {
    let stale = "02:00:00:00:00:99";
    for address in addresses {
        lan.station.run(&format!("ip neigh replace {address} lladdr {stale} dev eth0 nud reachable"));
    }
    let mut capture = lan.station.capture();
    let (_one, result) = host.attach(conf, "one");
    let mac = result.mac("eth0");
    for address in addresses {
        let wanted = address.parse().expect("an address");
        let frame = capture.wait_for("an announcement", |frame| frame.announced_address() == Some(wanted));
        assert_eq!(Some(frame.source_mac()), mac, "{address}");
        eventually("the neighbour entry is corrected", || match lan.station.neighbour(address) {
            updated if updated == mac => Ok(()),
            other => Err(format!("it is {other:?}, not {mac:?}")),
        });
    }
}
