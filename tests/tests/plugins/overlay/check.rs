//! CHECK names what has changed.

use cnm_tests::Conf;
use serde_json::json;

use super::{Site, THERE, blue, minimal_overlay, nat_overlay};

/// Checks that CHECK of a container fails after `command` with a message that contains all `words`.
#[track_caller]
fn assert_check_fails_after(command: &str, conf: &Conf, words: &[&str]) {
    let site = Site::new();
    let (one, result) = site.attach(conf, "one");
    site.assert_check_fails_after(command, &conf.clone().prev_result(&result), &one, words);
}

#[test]
fn check_finds_changed_devices() {
    assert_check_fails_after("ip link del vx42", &nat_overlay(), &["vxlan vx42", "is missing"]);
    assert_check_fails_after("ip link set vx42 down", &nat_overlay(), &["vx42", "is down"]);
    assert_check_fails_after("ip link set vx42 nomaster", &nat_overlay(), &["vxlan vx42", "is not a port of ov42"]);
    assert_check_fails_after("ip link set vx42 mtu 1400", &nat_overlay(), &["vxlan vx42", "has MTU 1400, not 1450"]);
    assert_check_fails_after("ip link set ov42 down", &nat_overlay(), &["bridge ov42", "is down"]);
    assert_check_fails_after(
        "ip link set ov42 address 02:00:00:00:00:99",
        &nat_overlay(),
        &["bridge ov42", "02:00:00:00:00:99", "02:76:78:00:00:2a"],
    );
    assert_check_fails_after("ip link del ov42", &nat_overlay(), &["bridge ov42", "is missing"]);
}

#[test]
fn check_finds_a_vxlan_device_with_other_parameters() {
    for (parameters, words) in [
        ("id 43 dstport 4789 local 192.0.2.1 dev up0", "has VNI 43, not 42"),
        ("id 42 dstport 4790 local 192.0.2.1 dev up0", "has UDP port 4790, not 4789"),
        ("id 42 dstport 4789 local 192.0.2.77 dev up0", "has local address 192.0.2.77, not 192.0.2.1"),
        ("id 42 dstport 4789 local 192.0.2.1", "has the underlay interface with index 0"),
        ("id 42 dstport 4789 local 192.0.2.1 dev up0 nolearning", "has learning off, not on"),
    ] {
        let damage = format!(
            "ip link del vx42; ip link add vx42 mtu 1450 type vxlan {parameters}; ip link set vx42 master ov42 up"
        );
        assert_check_fails_after(&damage, &blue(), &["vxlan vx42", words]);
    }
}

#[test]
fn check_finds_changed_forwarding_and_neighbour_entries() {
    let lost = format!("bridge fdb del 00:00:00:00:00:00 dev vx42 dst {THERE}");
    assert_check_fails_after(&lost, &blue(), &["forwarding entry", THERE, "vx42", "is missing"]);
    assert_check_fails_after(
        "bridge fdb append 00:00:00:00:00:00 dev vx42 dst 192.0.2.9",
        &blue(),
        &["192.0.2.9", "vx42", "is not a peer"],
    );
    assert_check_fails_after(
        "bridge fdb del 02:76:78:00:00:2a dev vx42 dst 192.0.2.1",
        &nat_overlay(),
        &["02:76:78:00:00:2a dst 192.0.2.1"],
    );
    let known = minimal_overlay("blue", 42)
        .with("fdb", json!([{ "mac": "02:00:00:00:09:01", "vtep": THERE }]))
        .with("neighbours", json!([{ "ip": "10.1.2.91", "mac": "02:00:00:00:09:01" }]));
    let self_lost = format!("bridge fdb del 02:00:00:00:09:01 dev vx42 dst {THERE} self");
    assert_check_fails_after(&self_lost, &known, &["forwarding entry 02:00:00:00:09:01", THERE, "is missing"]);
    assert_check_fails_after(
        "bridge fdb del 02:00:00:00:09:01 dev vx42 master",
        &known,
        &["02:00:00:00:09:01 master", "is missing"],
    );
    let neighbour = "ip neigh del 10.1.2.91 dev ov42";
    assert_check_fails_after(
        neighbour,
        &known,
        &["neighbour 10.1.2.91 (MAC address 02:00:00:00:09:01) on the host's interface ov42", "is missing"],
    );
    assert_check_fails_after(
        "bridge link set dev vx42 neigh_suppress off",
        &known,
        &["bridge port vx42", "neigh_suppress off"],
    );
    assert_check_fails_after("bridge link set dev vx42 flood on", &known, &["bridge port vx42", "flood on"]);
}

#[test]
fn check_finds_deleted_addresses_and_routes() {
    assert_check_fails_after("ip addr del 10.1.2.1/24 dev ov42", &nat_overlay(), &["10.1.2.1/24", "ov42"]);
    assert_check_fails_after("ip -n one route del default via 10.1.2.1", &nat_overlay(), &["route", "10.1.2.1"]);
    assert_check_fails_after(
        "ip route del 10.1.2.0/24 dev ov42",
        &nat_overlay(),
        &["route 10.1.2.0/24 on ov42 on the host", "is missing"],
    );
    assert_check_fails_after(
        "ip -6 route del fd00:1:2::/64 dev ov42",
        &nat_overlay(),
        &["route fd00:1:2::/64 on ov42", "is missing"],
    );
}

#[test]
fn check_finds_a_missing_route_to_a_peer() {
    let site = Site::new();
    site.run(&format!("ip route add 203.0.113.0/24 via {THERE}"));
    let conf = blue().with("peers", json!(["203.0.113.9"]));
    let (one, result) = site.attach(&conf, "one");
    let conf = conf.prev_result(&result);
    site.check(&conf, &one).succeeds_silently();
    site.run("ip route del 203.0.113.0/24");
    site.check(&conf, &one).fails().assert_contains(&["no route to 203.0.113.9"]);
}

#[test]
fn check_finds_missing_rules_that_separate_overlays() {
    assert_check_fails_after(
        "nft delete element inet cnm overlays '{ \"ov42\" }'",
        &blue(),
        &["ov42", "overlays", "is missing"],
    );
}

#[test]
fn check_finds_a_changed_underlay() {
    assert_check_fails_after("ip addr del 192.0.2.1/24 dev up0", &blue(), &["underlay", "up0"]);
    assert_check_fails_after("ip link set up0 mtu 1400", &blue(), &["has MTU 1450, not 1350"]);
}
