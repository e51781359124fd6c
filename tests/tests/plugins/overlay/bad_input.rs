//! Invalid input is refused with an error that names the key and the value. Nothing is created.

use serde_json::{Value, json};

use super::{HERE, HERE6, Site, THERE, THERE6, blue, minimal_overlay};

#[test]
fn invalid_values_are_refused() {
    let site = Site::new();
    let mac = "02:00:00:00:09:01";
    for (key, value, words) in [
        ("vni", json!(0), &["vni", "1 to 16777215", "0"][..]),
        ("vni", json!(16_777_216), &["vni", "16777216"]),
        ("port", json!(0), &["port", "1 to 65535"]),
        ("port", json!(65536), &["port", "65536"]),
        ("mtu", json!(67), &["mtu", "67"]),
        ("bridge", json!("a-very-long-name-of-a-bridge"), &["bridge", "a-very-long-name"]),
        ("underlay", json!("a-very-long-name-of-a-link".repeat(5)), &["underlay", "a-very-long-name"]),
        ("underlay", json!("224.0.0.1"), &["underlay", "224.0.0.1"]),
        ("local", json!("192.0.2"), &["local", "IP address", "192.0.2"]),
        ("local", json!("0.0.0.0"), &["local", "0.0.0.0"]),
        ("peers", json!(["192.0.2.2", "far"]), &["peers[1]", "IP address", "far"]),
        ("peers", json!(["239.1.1.1"]), &["peers[0]", "239.1.1.1"]),
        ("peers", json!(["127.0.0.1"]), &["peers[0]", "127.0.0.1"]),
        ("peers", json!([HERE, THERE6]), &["peers", "families", THERE6]),
        ("fdb", json!([{ "mac": mac }]), &["fdb[0].vtep", "IP address"]),
        ("fdb", json!([{ "vtep": THERE }]), &["fdb[0].mac"]),
        ("fdb", json!([{ "mac": "xx", "vtep": THERE }]), &["fdb[0].mac", "xx"]),
        ("fdb", json!([{ "mac": "01:00:5e:00:00:01", "vtep": THERE }]), &["fdb[0].mac", "unicast MAC"]),
        ("fdb", json!([{ "mac": mac, "vtep": "224.0.0.1" }]), &["fdb[0]", "another host"]),
        (
            "fdb",
            json!([{ "mac": mac, "vtep": THERE }, { "mac": mac, "vtep": "192.0.2.3" }]),
            &["fdb[1].mac", "different vtep"],
        ),
        ("neighbours", json!([{ "ip": "10.1.2.9", "mac": mac }]), &["neighbours[0].mac", "fdb has no entry"]),
        ("neighbours", json!([{ "mac": mac }]), &["neighbours[0].ip"]),
    ] {
        site.assert_add_fails(&minimal_overlay("blue", 42).with(key, value), 7, words);
    }
}

#[test]
fn invalid_combinations_of_keys_are_refused() {
    let site = Site::new();
    let fdb = json!([{ "mac": "02:00:00:00:09:01", "vtep": THERE }]);
    for (conf, words) in [
        (blue().with("group", "239.1.1.1"), &["group", "peers"][..]),
        (minimal_overlay("blue", 42).with("group", "239.1.1.1").with("fdb", fdb.clone()), &["group", "fdb"]),
        (blue().with("fdb", fdb), &["fdb", "peers"]),
        (minimal_overlay("blue", 42).with("group", "192.0.2.9"), &["group", "multicast", "192.0.2.9"]),
        (minimal_overlay("blue", 42).with("underlay", HERE).with("group", "239.1.1.1"), &["group", "interface"]),
        (
            minimal_overlay("blue", 42).with("underlay", HERE).with("local", "192.0.2.77"),
            &["local", "192.0.2.77", HERE],
        ),
        (minimal_overlay("blue", 42).with("local", HERE).with("peers", json!([THERE6])), &["families", THERE6, HERE]),
        (minimal_overlay("blue", 42).with("local", HERE6).with("group", "239.1.1.1"), &["families", "239.1.1.1"]),
        (blue().without("vni"), &["vni"]),
    ] {
        site.assert_add_fails(&conf, 7, words);
    }
    site.assert_add_fails(&minimal_overlay("blue", 42).without("underlay"), 11, &["underlay", "no default route"]);
    for (key, value) in [("vlan", json!(5)), ("vlanTrunk", json!([{ "id": 5 }])), ("promiscMode", json!(true))] {
        site.assert_add_fails(&blue().with(key, value), 2, &[key, "bridge networks only"]);
    }
}

#[test]
fn values_of_the_wrong_type_are_refused() {
    let site = Site::new();
    let wrong: [(&str, Value); 9] = [
        ("vni", json!("42")),
        ("vni", json!(4.5)),
        ("port", json!("4789")),
        ("underlay", json!(1)),
        ("local", json!(["192.0.2.1"])),
        ("peers", json!("192.0.2.2")),
        ("fdb", json!({})),
        ("neighbours", json!("x")),
        ("group", json!(true)),
    ];
    for (key, value) in wrong {
        site.assert_add_fails(&minimal_overlay("blue", 42).with(key, value), 6, &[key]);
    }
}

/// The error code 11 tells the runtime to try again later.
#[test]
fn a_missing_underlay_is_a_temporary_error() {
    let site = Site::new();
    site.assert_add_fails(&minimal_overlay("blue", 42).with("underlay", "up9"), 11, &["underlay", "no device up9"]);
    site.assert_add_fails(&minimal_overlay("blue", 42).with("underlay", "192.0.2.9"), 11, &["192.0.2.9"]);
    site.assert_add_fails(&minimal_overlay("blue", 42).with("local", "192.0.2.9"), 11, &["local", "192.0.2.9"]);
    site.run("ip addr flush dev up0");
    site.assert_add_fails(&blue(), 11, &["underlay", "up0 has no IPv4 address"]);
}
