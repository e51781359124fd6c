//! Masters that ADD creates: VLAN interfaces, and dummy interfaces for internal networks.

use std::cell::Cell;

use cnm_tests::{Conf, Feature, Host, KillTest, Lan, require_features};
use serde_json::json;

use super::{links, network};
use crate::macvlan::ipv4_network;

/// Returns a network in VLAN 10 of the LAN.
fn vlan_network() -> Conf {
    network().with("master", "eth0.10")
}

/// Returns a network without connection to the LAN.
fn internal_network() -> Conf {
    network().without("master").with("internal", true)
}

/// Creates a LAN whose station is in VLAN 10.
fn vlan_lan(host: &Host) -> Lan {
    let lan = Lan::new(host);
    lan.station.run("ip link add link eth0 name eth0.10 type vlan id 10");
    for line in ["ip addr flush dev eth0", "ip link set eth0.10 up", "ip addr add 10.1.2.20/24 dev eth0.10"] {
        lan.station.run(line);
    }
    lan
}

#[test]
fn the_vlan_interface_is_created_and_deleted_with_the_last_endpoint() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let lan = vlan_lan(&host);
    host.prepare_network(&vlan_network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    let first = host.add(&vlan_network(), &one).result();
    let second = host.add(&vlan_network(), &two).result();
    let vlan = host.link("eth0.10");
    assert_eq!((vlan.kind.as_str(), vlan.up, vlan.mac), ("vlan", true, host.link("eth0").mac));
    lan.station.assert_reaches(first.ip());
    one.assert_reaches(second.ip());
    host.check(&vlan_network().prev_result(&first), &one).succeeds_silently();
    host.del(&vlan_network(), &one).succeeds_silently();
    assert!(host.has_link("eth0.10"), "there is still an endpoint");
    lan.station.assert_reaches(second.ip());
    host.del(&vlan_network(), &two).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_vlan_interface_that_is_used_otherwise_is_kept() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let _lan = vlan_lan(&host);
    host.run("ip link add link eth0 name eth0.10 type vlan id 10");
    let (one, _) = host.attach(&vlan_network(), "one");
    host.del(&vlan_network(), &one).succeeds_silently();
    assert!(host.has_link("eth0.10"), "the plugin has not created it");
    assert!(!host.link("eth0.10").up, "the plugin does not change it");
    host.run("ip link del eth0.10");
    host.add(&vlan_network(), &one).succeeds();
    let other = vlan_network().with("name", "other");
    let (two, _) = host.attach(&other, "two");
    host.del(&vlan_network(), &one).succeeds_silently();
    assert!(host.has_link("eth0.10"), "another network uses it");
    host.run("ip link add link eth0.10 name mine type macvlan");
    host.del(&other, &two).succeeds_silently();
    assert!(host.has_link("eth0.10"), "another macvlan uses it");
    host.run("ip link del mine");
    host.gc(&vlan_network()).succeeds_silently();
    assert!(!host.has_link("eth0.10"));
}

#[test]
fn a_failed_add_leaves_no_vlan_interface() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let _lan = vlan_lan(&host);
    let one = host.sandbox("one");
    one.run("ip link add eth0 type veth peer name other");
    let two = host.sandbox("two");
    let before = host.snapshot();
    host.add(&vlan_network(), &one).fails().assert_contains(&["file exists"]);
    host.assert_unchanged(&before);
    let full = vlan_network().without("ipam").with("ipam", json!({ "type": "host-local", "ranges": [] }));
    let _ = host.add(&full, &two).fails();
    host.assert_unchanged(&before);
    host.run("ip link set eth0 down");
    host.add(&vlan_network(), &two).fails().assert_contains(&["eth0.10", "ip link set eth0 up"]);
    assert!(!host.has_link("eth0.10"));
}

#[test]
fn the_error_names_a_vlan_interface_of_another_name_and_gc_deletes_an_unused_one() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let _lan = vlan_lan(&host);
    host.prepare_network(&vlan_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    host.run("ip link add link eth0 name vlan10 type vlan id 10");
    host.add(&vlan_network(), &one)
        .fails_with(7, &["VLAN 10 of eth0", "as the interface vlan10", "set the key `master` to vlan10"]);
    host.run("ip link del vlan10");
    host.add(&vlan_network(), &one).succeeds();
    host.gc(&network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn parallel_adds_and_dels_share_a_vlan_interface() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let lan = vlan_lan(&host);
    let conf =
        vlan_network().without("ipam").range_set(json!([{ "subnet": crate::macvlan::V4, "rangeStart": "10.1.2.100" }]));
    host.prepare_network(&conf);
    let sandboxes = host.sandboxes(12);
    host.run_in_parallel("ADD", &conf, &sandboxes);
    let last = sandboxes[11].address_texts("eth0").pop().expect("an address");
    lan.station.assert_reaches(last.split_once('/').expect("with prefix length").0);
    host.run_in_parallel("DEL", &conf, &sandboxes);
    assert!(!host.has_link("eth0.10"));
    assert!(sandboxes.iter().all(|sandbox| !sandbox.has_link("eth0")));
}

#[test]
fn an_internal_network_reaches_nothing_else() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let lan = Lan::new(&host);
    host.prepare_network(&internal_network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    let _first = host.add(&internal_network(), &one).result();
    let second = host.add(&internal_network(), &two).result();
    assert_eq!(links(&host, "dm-").len(), 1);
    one.assert_reaches(second.ip());
    one.assert_cannot_reach("10.1.2.20");
    lan.station.assert_cannot_reach(second.ip());
    assert!(!one.has_route("default", "10.1.2.1"), "{:?}", one.routes());
    assert_eq!(one.sysctl("net/ipv6/conf/eth0/accept_ra"), "0", "no container can be the router of others");
    let three = host.sandbox("three");
    let large = internal_network().with("mtu", 9000);
    host.add(&large, &three).fails_with(7, &["invalid MTU 9000, must be [0, master MTU(1500)]"]);
    three.delete();
    host.del(&internal_network(), &one).succeeds_silently();
    host.del(&internal_network(), &two).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn with_host_access_the_host_is_the_gateway_of_an_internal_network() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let conf = internal_network().with("hostAccess", true);
    host.prepare_network(&conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&conf, &one).result();
    one.assert_reaches("10.1.2.1");
    host.assert_reaches(result.ip());
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
}

/// Kernels before 6.15 refuse to create a link in a sandbox if the host has one of that name.
#[test]
fn on_old_kernels_the_host_may_have_an_interface_of_the_same_name() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let lan = Lan::new(&host);
    host.prepare_network(&ipv4_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&ipv4_network(), &one).result();
    lan.station.assert_reaches(result.ip());
    host.add(&ipv4_network(), &one).fails().assert_contains(&["already attached"]);
    assert_eq!(links(&one, "cnm"), Vec::<String>::new());
    host.del(&ipv4_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

/// Kills ADD before each change of the network. DEL and GC, in turns, must remove what is left. (The driver tests kill
/// it at every system call; with an emulated processor that takes too long.)
fn assert_clean_up_after_killed_add(conf: Conf) {
    let host = Host::new();
    let _lan = vlan_lan(&host);
    let use_del = Cell::new(false);
    KillTest::new(host, conf).kill_add_before_each_change(|kill_test| {
        use_del.set(!use_del.get());
        if use_del.get() { kill_test.del() } else { kill_test.gc() }
    });
}

#[test]
fn a_killed_add_leaves_no_vlan_interface_after_del_or_gc() {
    require_features(&[Feature::VlanDevices]);
    assert_clean_up_after_killed_add(vlan_network());
}

#[test]
fn a_killed_add_leaves_no_dummy_interface_after_del_or_gc() {
    require_features(&[Feature::VlanDevices, Feature::Dummy]);
    assert_clean_up_after_killed_add(internal_network());
}

#[test]
fn status_of_a_vlan_needs_its_parent_interface() {
    require_features(&[Feature::VlanDevices]);
    let host = Host::new();
    let _lan = Lan::new(&host);
    let conf = network().with("master", "eth0.10");
    host.status(&conf).succeeds_silently();
    host.run("ip link set eth0 down");
    host.status(&conf).fails_with(50, &["eth0 is down"]);
    host.status(&network().with("master", "eth7.10")).fails_with(50, &["eth7 is missing"]);
}

#[test]
fn status_of_an_internal_network_needs_only_free_addresses() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let conf = network().without("master").with("internal", true);
    host.status(&conf).succeeds_silently();
    let full = serde_json::json!([{ "subnet": "10.1.3.0/30", "rangeStart": "10.1.3.2", "rangeEnd": "10.1.3.2" }]);
    let conf = conf.without("ipam").range_set(full);
    host.write_file("/var/lib/cni/networks/lan/10.1.3.2", "other\r\neth0");
    let _ = host.status_of_containers(&conf).fails();
}
