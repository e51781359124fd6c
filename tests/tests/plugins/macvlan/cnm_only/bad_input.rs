//! Invalid input is refused with an error that names the key and the value. Nothing is created, and DEL still works.

use cnm_tests::{Conf, Host, Lan};
use serde_json::{Value, json};

use super::{host_access_network, network};
use crate::macvlan::ipv4_network;

/// Invalid configurations, and what the error must contain.
fn invalid() -> Vec<(Conf, &'static [&'static str])> {
    let access = |key: &str, value: Value| host_access_network().with(key, value);
    vec![
        (ipv4_network().with("mode", "x"), &["mode: unknown macvlan mode: \"x\"", "passthru"]),
        (ipv4_network().with("mode", 4), &["mode: expected a string"]),
        (ipv4_network().with("mtu", -1), &["mtu: expected 0 or 68 to 65535 bytes, got -1"]),
        (ipv4_network().with("mtu", "1500"), &["mtu: expected a whole number"]),
        (ipv4_network().with("bcqueuelen", -5), &["bcqueuelen: expected a whole number from 0 to 4294967295, got -5"]),
        (ipv4_network().with("mac", "02:00"), &["mac: not a MAC address of six bytes", "02:00"]),
        (ipv4_network().with("mac", "01:00:5e:00:00:01"), &["mac: an interface cannot have", "unicast"]),
        (ipv4_network().with("master", "a/b"), &["master: expected an interface name"]),
        (ipv4_network().with("master", "lo"), &["does not take lo as master", "must be an Ethernet interface"]),
        (
            network().with("mtu", 1200),
            &["create address fd00:1:2::", " on eth0 in the sandbox", "an MTU of 1280 bytes"],
        ),
        (
            ipv4_network().ipam("routes", json!([{ "dst": "203.0.113.0/24", "gw": "10.99.2.9" }])),
            &["create route 203.0.113.0/24 via 10.99.2.9", "gateway must be in a subnet"],
        ),
        (ipv4_network().with("internal", true), &["internal", "leave out master"]),
        (ipv4_network().with("hostAddress", "10.1.2.130"), &["hostAddress", "hostAccess"]),
        (ipv4_network().with("hostAccess", true), &["hostAddress", "rangeStart"]),
        (access("mode", json!("private")), &["hostAccess", "mode `bridge`"]),
        (access("ipam", json!(null)), &["hostAccess", "ipam"]),
        (access("hostAddress", json!("10.1.2.130/24")), &["hostAddress: expected an IP address"]),
        (access("hostAddress", json!(["10.1.2.130", "10.1.2.131"])), &["hostAddress", "one IPv4 and one IPv6 address"]),
        (access("hostAddress", json!("192.0.2.7")), &["hostAddress: 192.0.2.7 is not in the subnet"]),
        (access("hostAddress", json!("10.1.2.255")), &["hostAddress: 10.1.2.255", "broadcast"]),
        (
            access("hostAddress", json!("10.1.2.105")).with("args", json!({ "cni": { "ips": ["10.1.2.105"] } })),
            &["hostAddress", "has assigned 10.1.2.105"],
        ),
    ]
}

#[test]
fn add_names_the_invalid_value_and_changes_nothing() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&host_access_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    for (conf, words) in invalid() {
        host.add(&conf, &one).fails().assert_contains(words);
        host.assert_unchanged(&before);
        host.del(&conf.without("ipam"), &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

/// The kernel replaces `%d` by a number, and the plugin could not find the link again.
#[test]
fn an_interface_name_with_a_percent_sign_is_refused() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let one = host.sandbox("one");
    let before = host.snapshot();
    host.call("ADD", &network(), &one).ifname("eth%d").run().fails_with(4, &["interface name contains %"]);
    host.assert_unchanged(&before);
}

#[test]
fn host_access_does_not_replace_a_link_of_the_same_name() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, _) = host.attach(&host_access_network(), "one");
    let name = super::links(&host, "mv-").pop().expect("the host's interface on the network");
    host.del(&host_access_network(), &one).succeeds_silently();
    host.run(&format!("ip link add {name} type veth peer name other"));
    let before = host.snapshot();
    let words = [&name, "is not a macvlan but veth", "rename or remove"];
    host.add(&host_access_network(), &one).fails_with(7, &words);
    host.assert_unchanged(&before);
    host.del(&host_access_network(), &one).succeeds_silently();
    host.gc(&host_access_network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn del_works_with_values_that_add_refuses() {
    for (key, value) in [
        ("mode", json!("x")),
        ("mtu", json!(-1)),
        ("bcqueuelen", json!(-1)),
        ("mac", json!("x")),
        ("master", json!("missing")),
        ("internal", json!(true)),
        ("hostAccess", json!(true)),
    ] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        host.prepare_network(&ipv4_network());
        let one = host.sandbox("one");
        let before = host.snapshot();
        host.add(&ipv4_network(), &one).succeeds();
        host.del(&ipv4_network().with(key, value), &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}
