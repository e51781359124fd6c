//! Result, CHECK, DEL and GC.

use cnm_tests::{Conf, Feature, Host, KillTest, del_tests, require_features};

fn network() -> Conf {
    Conf::new("dummy", "quiet").version("1.1.0").subnet("10.1.2.0/24").subnet("fd00:1:2::/64")
}

#[test]
fn a_container_has_addresses_that_only_it_reaches() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let (one, result) = host.attach(&network(), "one");
    assert_eq!((one.link("eth0").kind.as_str(), one.link("eth0").up), ("dummy", true));
    assert_eq!(one.address_texts("eth0"), ["10.1.2.2/24", "fd00:1:2::2/64"]);
    // Packets to the container's own addresses take the loopback interface, which another plugin brings up.
    one.run("ip link set lo up");
    one.assert_reaches("10.1.2.2");
    host.assert_cannot_reach("10.1.2.2");
    host.check(&network().prev_result(&result), &one).succeeds_silently();
    one.run("ip link set eth0 down");
    let _ = host.check(&network().prev_result(&result), &one).fails();
}

#[test]
fn add_fails_without_an_ipam_plugin() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let one = host.sandbox("one");
    host.add(&Conf::new("dummy", "quiet"), &one).fails_with(7, &["dummy interface requires an IPAM configuration"]);
}

#[test]
fn del_and_gc_remove_everything() {
    require_features(&[Feature::Dummy]);
    del_tests::undoes_add(&Host::new(), &network());
    let host = Host::new();
    host.prepare_network(&network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let _ = host.add(&network(), &one).result();
    host.gc(&network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_killed_add_leaves_nothing_after_del() {
    require_features(&[Feature::Dummy]);
    KillTest::new(Host::new(), network()).kill_add_before_each_change(KillTest::del);
}
