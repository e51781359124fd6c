//! `vlanTrunk` and `preserveDefaultVlan`. Debian's version of the reference plugin (1.1.1) does not have them and
//! always keeps the default VLAN.

use cnm_tests::{Conf, Feature, Host, require_features};
use serde_json::json;

use crate::bridge::ipv4_network;
use crate::bridge::vm::vlan_network;

#[test]
fn the_port_leaves_the_default_vlan_unless_it_is_preserved() {
    require_features(&[Feature::VlanFiltering]);
    for (keep, vlans) in [(false, ["100 pvid untagged"].as_slice()), (true, &["1 untagged", "100 pvid untagged"])] {
        let host = Host::new();
        let conf = ipv4_network().with("vlan", 100).with("preserveDefaultVlan", keep);
        let (one, result) = host.attach(&conf, "one");
        assert_eq!(host.vlans(&result.host_link()), vlans);
        assert_eq!(host.link("br-web").json["linkinfo"]["info_data"]["vlan_filtering"], 1);
        assert_eq!(result.interfaces().len(), 3);
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        host.del(&conf, &one).succeeds_silently();
        assert!(!host.has_link(&result.host_link()));
    }
}

#[test]
fn a_trunk_port_has_its_vlans_tagged() {
    require_features(&[Feature::VlanFiltering]);
    let trunk = json!([{ "id": 10 }, { "minID": 20, "maxID": 22 }, { "minID": 4094, "maxID": 4094, "id": 2 }]);
    let tagged = ["2", "10", "20", "21", "22"];
    for (conf, native) in [(ipv4_network(), "1 pvid untagged"), (ipv4_network().with("vlan", 5), "5 pvid untagged")] {
        let host = Host::new();
        let (one, result) = host.attach(&conf.clone().with("vlanTrunk", trunk.clone()), "one");
        let mut wanted = vec![native];
        wanted.extend(tagged);
        wanted.push("4094");
        wanted.sort_by_key(|text| text.split(' ').next().and_then(|id| id.parse::<u16>().ok()));
        assert_eq!(host.vlans(&result.host_link()), wanted);
        let conf = conf.with("vlanTrunk", trunk.clone());
        host.check(&conf.prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn an_empty_trunk_enables_vlan_filtering_only() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let (_one, result) = host.attach(&ipv4_network().with("vlanTrunk", json!([])), "one");
    assert_eq!(host.link("br-web").json["linkinfo"]["info_data"]["vlan_filtering"], 1);
    assert_eq!(host.vlans(&result.host_link()), ["1 pvid untagged"]);
}

#[test]
fn a_container_on_a_trunk_reaches_each_vlan() {
    require_features(&[Feature::VlanFiltering, Feature::VlanDevices]);
    let host = Host::new();
    let trunk = Conf::bridge("web").with("vlanTrunk", json!([{ "id": 10 }, { "minID": 20, "maxID": 21 }]));
    let (router, _) = host.attach(&trunk, "router");
    for (name, vlan) in [("ten", 10), ("twenty", 20), ("thirty", 30)] {
        router.run(&format!("ip link add link eth0 name eth0.{vlan} type vlan id {vlan}"));
        router.run(&format!("ip link set eth0.{vlan} up"));
        router.run(&format!("ip addr add 10.0.{vlan}.1/24 dev eth0.{vlan}"));
        let (sandbox, _) = host.attach(&vlan_network(vlan), name);
        sandbox.run(&format!("ip addr add 10.0.{vlan}.2/24 dev eth0"));
        if name == "thirty" {
            sandbox.assert_cannot_reach("10.0.30.1");
        } else {
            sandbox.assert_reaches(format!("10.0.{vlan}.1"));
            router.assert_reaches(format!("10.0.{vlan}.2"));
        }
    }
}

#[test]
fn only_ports_that_preserve_the_default_vlan_receive_its_frames() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let (default, _) = host.attach(&Conf::bridge("web").with("vlanTrunk", json!([])), "default");
    let (kept, _) = host.attach(&vlan_network(100).with("preserveDefaultVlan", true), "kept");
    let (left, _) = host.attach(&vlan_network(100), "left");
    let (mut to_kept, mut to_left) = (kept.capture(), left.capture());
    default.run("ip addr add 192.0.2.1/24 dev eth0");
    default.assert_cannot_reach("192.0.2.2");
    // The ping began with a broadcast, which the bridge sends to all ports of the VLAN.
    let mac = default.link("eth0").mac;
    to_kept.wait_for("a broadcast of the default VLAN", |frame| frame.source_mac() == mac);
    let received = to_left.frames().iter().filter(|frame| frame.source_mac() == mac).count();
    assert_eq!(received, 0, "frames of the default VLAN were sent to a port that is not in it");
}
