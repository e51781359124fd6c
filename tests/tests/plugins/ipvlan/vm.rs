//! Modes, traffic, masters, CHECK, DEL and GC.

use cnm_tests::{Conf, Feature, Host, KillTest, Lan, require_features};
use serde_json::json;

/// Returns a network with the host's `eth0` as master. Containers get addresses from 10.1.2.100.
fn network() -> Conf {
    let v4 = json!([{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.2.100" }]);
    Conf::new("ipvlan", "lan").version("1.1.0").with("master", "eth0").range_set(v4)
}

mod main_path {
    use super::*;

    #[test]
    fn containers_have_the_masters_mac_and_reach_its_network() {
        require_features(&[Feature::Ipvlan]);
        let host = Host::new();
        let lan = Lan::new(&host);
        host.prepare_network(&network());
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let before = host.snapshot();
        let first = host.add(&network(), &one).result();
        let second = host.add(&network(), &two).result();
        assert_eq!(one.link("eth0").kind, "ipvlan");
        assert_eq!(one.link("eth0").mac, host.link("eth0").mac);
        lan.station.assert_reaches(first.ip());
        one.assert_reaches(second.ip());
        host.check(&network().prev_result(&first), &one).succeeds_silently();
        host.del(&network(), &one).succeeds_silently();
        lan.station.assert_reaches(second.ip());
        host.gc(&network()).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

#[test]
fn all_modes_are_supported() {
    require_features(&[Feature::Ipvlan]);
    for (key, mode) in [("", "l2"), ("l2", "l2"), ("l3", "l3"), ("l3s", "l3s")] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (one, result) = host.attach(&network().with("mode", key), "one");
        assert_eq!(one.link("eth0").json["linkinfo"]["info_data"]["mode"], mode);
        host.check(&network().with("mode", key).prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn link_in_container_uses_a_master_in_the_sandbox() {
    require_features(&[Feature::Ipvlan]);
    let host = Host::new();
    let one = host.sandbox("one");
    one.run("ip link add up0 type veth peer name up1");
    one.run("ip link set up0 up");
    let conf = network().with("master", "up0").with("linkInContainer", true);
    let result = host.add(&conf, &one).result();
    assert_eq!(one.link("eth0").kind, "ipvlan");
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    assert!(!one.has_link("eth0") && one.has_link("up0"));
}

#[test]
fn a_missing_vlan_is_created_and_deleted_with_the_last_endpoint() {
    require_features(&[Feature::Ipvlan, Feature::VlanDevices]);
    let host = Host::new();
    let _lan = Lan::new(&host);
    let conf = network().with("master", "eth0.10");
    host.prepare_network(&conf);
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    let _ = host.add(&conf, &one).result();
    let _ = host.add(&conf, &two).result();
    assert_eq!(host.link("eth0.10").kind, "vlan");
    host.del(&conf, &one).succeeds_silently();
    assert!(host.has_link("eth0.10"));
    host.del(&conf, &two).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_master_of_macvlans_is_refused() {
    require_features(&[Feature::Ipvlan]);
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.run("ip link add link eth0 name mac0 type macvlan");
    let one = host.sandbox("one");
    host.add(&network(), &one)
        .fails()
        .assert_contains(&["failed to create ipvlan: eth0 has another use", "parent of a macvlan"]);
}

#[test]
fn a_killed_add_leaves_nothing_after_del() {
    require_features(&[Feature::Ipvlan]);
    let host = Host::new();
    let _lan = Lan::new(&host);
    KillTest::new(host, network()).kill_add_before_each_change(KillTest::del);
}
