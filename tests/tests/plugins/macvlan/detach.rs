//! DEL of a macvlan network.

use cnm_tests::{Host, Lan, del_tests};

use crate::macvlan::{dual_stack_network, ipv4_network};

/// Creates a host in a LAN.
fn host_in_lan() -> (Host, Lan) {
    let host = Host::new();
    let lan = Lan::new(&host);
    (host, lan)
}

#[test]
fn del_removes_everything() {
    del_tests::undoes_add(&host_in_lan().0, &dual_stack_network());
}

#[test]
fn del_is_idempotent() {
    del_tests::is_idempotent(&host_in_lan().0, &ipv4_network());
}

#[test]
fn del_works_after_the_namespace_was_deleted() {
    del_tests::works_after_netns_was_deleted(&host_in_lan().0, &ipv4_network());
}

#[test]
fn del_without_netns_releases_the_address() {
    del_tests::releases_address_without_netns(&host_in_lan().0, &ipv4_network());
}

#[test]
fn del_does_not_disturb_other_endpoints() {
    let (host, lan) = host_in_lan();
    let all: Vec<_> = (0..3).map(|n| host.attach(&dual_stack_network(), &format!("s{n}"))).collect();
    host.del(&dual_stack_network(), &all[1].0).succeeds_silently();
    for n in [0, 2] {
        lan.station.assert_reaches(all[n].1.ip());
        all[n].0.assert_reaches("198.51.100.2");
    }
    lan.station.assert_cannot_reach(all[1].1.ip());
}
