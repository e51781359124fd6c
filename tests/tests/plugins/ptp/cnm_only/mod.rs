//! Features that the reference plugin does not have.

mod crash;
mod isolated;
mod upgrade;

use cnm_tests::{Conf, Host, del_tests};

use crate::ptp::network;

fn network_1_1() -> Conf {
    network().version("1.1.0").with("ipMasqBackend", "nftables")
}

#[test]
fn del_works_after_the_namespace_was_deleted() {
    del_tests::works_after_netns_was_deleted(&Host::new(), &network());
}

#[test]
fn a_failed_add_leaves_nothing() {
    let host = Host::new();
    host.prepare_network(&network_1_1());
    let one = host.sandbox("one");
    one.run("ip link add eth0 type veth peer name other");
    let before = host.snapshot();
    let _ = host.add(&network_1_1(), &one).fails();
    host.assert_unchanged(&before);
    let conf = Conf::new("ptp", "web").version("1.1.0");
    host.add(&conf, &one).fails_with(7, &["ipam: a ptp interface needs an IP address"]);
    host.assert_unchanged(&before);
}

/// All endpoints share the rules that masquerade their subnet.
#[test]
fn masquerading_works_until_the_last_endpoint_is_deleted() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        let conf = network_1_1().with("ipMasqBackend", backend);
        host.prepare_network(&conf);
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let _ = host.add(&conf, &one).result();
        let _ = host.add(&conf, &two).result();
        host.del(&conf, &one).succeeds_silently();
        two.assert_reaches("198.51.100.2");
        host.del(&conf, &two).succeeds_silently();
        assert!(host.ruleset().mentions("10.1.2.0/24").is_empty(), "{backend}");
        drop(outside);
    }
}

/// The host sends neighbour solicitations from its link-local address, so that address must not wait for duplicate
/// address detection.
#[test]
fn the_first_ipv6_connection_does_not_wait_for_duplicate_address_detection() {
    let host = Host::new();
    let (_one, result) = host.attach(&network(), "one");
    let link = &result.interfaces()[0];
    assert_eq!(host.sysctl(&format!("net/ipv6/conf/{link}/accept_dad")), "0");
    // The link-local address is tentative until a worker of the kernel has run, also without detection.
    assert_eq!(host.run(&format!("ip -6 -o address show dev {link} scope global tentative")), "");
}

#[test]
fn gc_keeps_only_the_valid_attachments() {
    let host = Host::new();
    let all: Vec<_> = (0..3).map(|n| host.attach(&network_1_1(), &format!("s{n}"))).collect();
    host.gc(&network_1_1().valid_attachments(&[("s1", "eth0")])).succeeds_silently();
    for (n, (sandbox, result)) in all.iter().enumerate() {
        assert_eq!(sandbox.has_link("eth0"), n == 1, "s{n}");
        let reserved = host.reserved_addresses("web").contains(&result.ip().to_string());
        assert_eq!(reserved, n == 1, "address of s{n}");
    }
    host.gc(&network_1_1()).succeeds_silently();
    assert!(host.ruleset().mentions("10.1.2.0/24").is_empty());
}
