//! DEL of a bridge network.

use cnm_tests::{Host, del_tests, eventually};

use crate::bridge::{ipv4_network, nat_network};

#[test]
fn del_removes_everything_but_the_bridge() {
    let host = Host::new();
    del_tests::undoes_add(&host, &nat_network().with("macspoofchk", true));
    assert!(host.has_link("br-web"));
    assert_eq!(host.address_texts("br-web"), ["10.1.2.1/24", "fd00:1:2::1/64"]);
}

#[test]
fn del_is_idempotent() {
    del_tests::is_idempotent(&Host::new(), &nat_network());
}

#[test]
fn del_without_netns_releases_the_address() {
    del_tests::releases_address_without_netns(&Host::new(), &ipv4_network());
}

#[test]
fn del_works_after_the_namespace_was_deleted() {
    del_tests::works_after_netns_was_deleted(&Host::new(), &ipv4_network());
}

#[test]
fn del_does_not_disturb_other_endpoints() {
    let host = Host::new();
    let outside = host.outside();
    let all: Vec<_> = (0..4).map(|n| host.attach(&nat_network(), &format!("s{n}"))).collect();
    host.del(&nat_network(), &all[1].0).succeeds_silently();
    host.del(&nat_network(), &all[2].0).succeeds_silently();
    assert_eq!(host.ports("br-web"), {
        let mut left = vec![all[0].1.host_link(), all[3].1.host_link()];
        left.sort();
        left
    });
    all[0].0.assert_reaches(all[3].1.ip());
    all[0].0.assert_reaches("198.51.100.2");
    all[3].0.assert_reaches("2001:db8:51::2");
    drop(outside);
}

#[test]
fn an_address_can_be_used_again_after_del() {
    let host = Host::new();
    let one = host.sandbox("one");
    for _ in 0..3 {
        let result = host.call("ADD", &ipv4_network(), &one).args("IgnoreUnknown=1;IP=10.1.2.50").run().result();
        assert_eq!(result.ip().to_string(), "10.1.2.50");
        host.del(&ipv4_network(), &one).succeeds_silently();
    }
}

#[test]
fn the_veth_is_deleted_with_the_namespace() {
    let host = Host::new();
    let (one, result) = host.attach(&ipv4_network(), "one");
    one.delete();
    eventually("the kernel deletes the veth pair", || match host.ports("br-web") {
        ports if ports.is_empty() => Ok(()),
        ports => Err(format!("{ports:?}")),
    });
    assert!(!host.has_link(&result.host_link()));
}
