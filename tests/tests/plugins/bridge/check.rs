//! CHECK of a bridge network.

use cnm_tests::{Conf, Host};

use crate::bridge::{ipv4_network, nat_network};

#[test]
fn check_succeeds_after_add() {
    for conf in [
        ipv4_network(),
        nat_network(),
        nat_network().with("hairpinMode", true),
        ipv4_network().with("promiscMode", true),
    ] {
        let host = Host::new();
        let (one, result) = host.attach(&conf, "one");
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn check_accepts_changes_of_later_plugins() {
    let host = Host::new();
    let (one, result) = host.attach(&nat_network(), "one");
    one.run("ip addr add 192.0.2.7/32 dev eth0");
    one.run("ip route add 203.0.113.0/24 via 10.1.2.1");
    one.run("ip link set eth0 mtu 1300");
    host.check(&nat_network().prev_result(&result), &one).succeeds_silently();
}

#[test]
fn check_fails_without_prev_result() {
    let host = Host::new();
    let (one, _) = host.attach(&ipv4_network(), "one");
    host.check(&ipv4_network(), &one).fails().assert_contains(&["Required prevResult missing"]);
}

#[test]
fn check_fails_after_tampering() {
    for damage in [
        "ip -n one addr del 10.1.2.2/24 dev eth0",
        "ip -n one addr del fd00:1:2::2/64 dev eth0",
        "ip -n one route del default via 10.1.2.1",
        "ip -n one link del eth0",
        "ip -n one link set eth0 address 02:00:00:00:00:99",
        "rm /var/lib/cni/networks/web/10.1.2.2 /var/lib/cni/networks/web/fd00:1:2::2",
    ] {
        let host = Host::new();
        let (one, result) = host.attach(&nat_network(), "one");
        host.run(damage);
        let outcome = host.check(&nat_network().prev_result(&result), &one);
        assert!(!outcome.status.success(), "CHECK succeeds after: {damage}");
        let _ = outcome.fails();
    }
}

#[test]
fn check_fails_with_version_0_3_1() {
    let host = Host::new();
    let old = Conf::bridge("web").version("0.3.1").subnet("10.1.2.0/24");
    let (one, result) = host.attach(&old, "one");
    host.check(&old.prev_result(&result), &one).fails_with(1, &["config version does not allow CHECK"]);
}
