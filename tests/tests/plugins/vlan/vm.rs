//! Traffic, CHECK, DEL and GC in a VLAN of a LAN.

use cnm_tests::{Conf, Feature, Host, KillTest, Lan, del_tests, require_features};

fn network() -> Conf {
    let conf = Conf::new("vlan", "office").version("1.1.0").with("master", "eth0").with("vlanId", 10);
    conf.subnet("10.7.0.0/24").subnet("fd00:7::/64")
}

/// Creates a LAN whose station is in VLAN 10, too.
fn lan(host: &Host) -> Lan {
    let lan = Lan::new(host);
    lan.station.run("ip link add link eth0 name eth0.10 type vlan id 10");
    lan.station.run("ip link set eth0.10 up");
    lan.station.run("ip addr add 10.7.0.250/24 dev eth0.10");
    lan
}

mod main_path {
    use super::*;

    #[test]
    fn a_container_is_in_the_vlan_with_the_mac_address_of_the_master() {
        require_features(&[Feature::VlanDevices]);
        let host = Host::new();
        let lan = lan(&host);
        let (one, result) = host.attach(&network(), "one");
        assert_eq!((one.link("eth0").kind.as_str(), one.link("eth0").mac), ("vlan", host.link("eth0").mac));
        lan.station.assert_reaches(result.ip());
        host.check(&network().prev_result(&result), &one).succeeds_silently();
        let two = host.sandbox("two");
        host.add(&network(), &two)
            .fails_with(999, &["eth0 has an interface for this VLAN already", "id: one", "macvlan"]);
        host.del(&network(), &one).succeeds_silently();
        lan.station.assert_cannot_reach(result.ip());
        host.add(&network(), &two).succeeds();
    }
}

#[test]
fn the_master_can_be_in_the_container() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let (one, _) = host.attach(&Conf::bridge("web").subnet("10.1.2.0/24"), "one");
    let inner = network().with("linkInContainer", true);
    let result = host.call("ADD", &inner, &one).ifname("net1").run().result();
    assert_eq!(one.link("net1").kind, "vlan");
    host.call("CHECK", &inner.clone().prev_result(&result), &one).ifname("net1").run().succeeds_silently();
    host.call("DEL", &inner, &one).ifname("net1").run().succeeds_silently();
    assert!(!one.has_link("net1") && one.has_link("eth0"));
}

#[test]
fn del_and_gc_remove_everything() {
    require_features(&[Feature::VlanDevices]);
    let prepared = || {
        let host = Host::new();
        host.run("ip link add eth0 type veth peer name other");
        host.run("ip link set eth0 up");
        host
    };
    del_tests::undoes_add(&prepared(), &network());
    del_tests::is_idempotent(&prepared(), &network());
    del_tests::works_after_netns_was_deleted(&prepared(), &network());
    let host = prepared();
    host.prepare_network(&network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let _ = host.add(&network(), &one).result();
    host.gc(&network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_killed_add_leaves_nothing_after_del() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    host.run("ip link add eth0 type veth peer name other");
    host.run("ip link set eth0 up");
    KillTest::new(host, network()).kill_add_before_each_change(KillTest::del);
}
