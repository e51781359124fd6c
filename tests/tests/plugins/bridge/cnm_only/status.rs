//! STATUS: whether the next ADD can succeed.

use cnm_tests::{Conf, Feature, Host};
use serde_json::json;

use crate::bridge::{V4, nat_network};

fn current() -> Conf {
    nat_network().version("1.1.0")
}

#[test]
fn status_succeeds_before_and_after_the_first_add() {
    let host = Host::new();
    for conf in [current(), Conf::bridge("web").version("1.1.0"), current().with("macspoofchk", true)] {
        let before = host.snapshot();
        host.status(&conf).succeeds_silently();
        host.assert_unchanged(&before);
    }
    let _ = host.attach(&current(), "one");
    host.status(&current()).succeeds_silently();
}

#[test]
fn a_full_subnet_fails_cnm_status_but_not_cni_status() {
    let host = Host::new();
    let small = Conf::bridge("web").version("1.1.0").range_set(json!([{ "subnet": "10.1.2.0/30" }]));
    host.status(&small).succeeds_silently();
    let (one, _) = host.attach(&small, "one");
    host.status(&small).succeeds_silently();
    host.status_of_containers(&small).fails_with(50, &["10.1.2"]);
    host.del(&small, &one).succeeds_silently();
    host.status_of_containers(&small).succeeds_silently();
}

#[test]
fn status_fails_if_the_bridges_name_is_another_kind_of_link() {
    let host = Host::new();
    host.run("ip link add br-web type veth peer name other");
    host.status(&current()).fails_with(50, &["br-web", "not a bridge"]);
}

#[test]
fn status_fails_if_the_ipam_plugin_is_missing() {
    let host = Host::new();
    let conf = Conf::bridge("web").version("1.1.0").with("ipam", json!({ "type": "no-such-ipam", "subnet": V4 }));
    host.status(&conf).fails().assert_contains(&["no-such-ipam"]);
}

#[test]
fn status_fails_with_version_1_0_0() {
    let host = Host::new();
    host.status(&nat_network()).fails_with(1, &["config version does not allow STATUS"]);
}

#[test]
fn status_fails_if_the_kernel_cannot_filter_vlans() {
    let host = Host::new();
    let status = host.status(&current().with("vlan", 7));
    if Feature::VlanFiltering.is_available() {
        status.succeeds_silently();
    } else {
        status.fails_with(50, &["vlan, vlanTrunk", "CONFIG_BRIDGE_VLAN_FILTERING"]);
    }
}
