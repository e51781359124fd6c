//! Addresses of the subnet that machines on the host's side of the LAN have.

use cnm_tests::{Conf, Host, Lan};
use serde_json::json;

/// Returns a network whose containers get addresses from `.start` on. The gateway is not the LAN's router.
fn network_from(name: &str, start: u8) -> Conf {
    let v4 =
        json!([{ "subnet": crate::macvlan::V4, "rangeStart": format!("10.1.2.{start}"), "gateway": "10.1.2.254" }]);
    let v6 = json!([{ "subnet": crate::macvlan::V6, "rangeStart": format!("fd00:1:2::{start}"), "gateway": "fd00:1:2::fe" }]);
    Conf::macvlan(name).range_set(v4).range_set(v6)
}

#[test]
fn containers_do_not_get_the_addresses_of_the_host_and_its_router() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    for (name, taken, next) in
        [("router", 1, ["10.1.2.2/24", "fd00:1:2::2/64"]), ("host", 10, ["10.1.2.11/24", "fd00:1:2::11/64"])]
    {
        let conf = network_from(name, taken);
        let (_one, result) = host.attach(&conf, &format!("beside-{name}"));
        assert_eq!(result.addresses().iter().map(ToString::to_string).collect::<Vec<_>>(), next);
        let requested = conf.with("runtimeConfig", json!({ "ips": [format!("10.1.2.{taken}")] }));
        let words = if name == "host" { "the host has it" } else { "the host's router has it" };
        host.add(&requested, &host.sandbox(&format!("other-{name}"))).fails().assert_contains(&[words]);
    }
}

/// Like [`network_from`], with the key by which cnm marks the networks that it creates.
fn stable_network_from(start: u8) -> Conf {
    network_from("lan", start).ipam("args", json!({"stableAddresses": true}))
}

#[test]
fn a_network_of_cnm_skips_the_machines_that_the_host_knows() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.write_file("/etc/resolv.conf", "nameserver 10.1.2.21\nnameserver fd00:1:2::21\n");
    host.write_file("/run/systemd/resolve/resolv.conf", "nameserver 10.1.2.22\n");
    host.write_file("/etc/hosts", "10.1.2.23 printer\n# 10.1.2.24 gone\n");
    host.assert_reaches("10.1.2.20");
    host.assert_reaches("fd00:1:2::20");
    host.run("ip neighbour add 10.1.2.24 dev eth0 nud failed");

    let (_one, result) = host.attach(&stable_network_from(20), "one");
    assert_eq!(Vec::from_iter(result.addresses().iter().map(ToString::to_string)), ["10.1.2.24/24", "fd00:1:2::22/64"]);
    // A file of another origin behaves as with the reference plugins.
    assert_eq!(host.attach(&network_from("other", 21), "two").1.ip().to_string(), "10.1.2.21");
}

#[test]
fn the_hosts_dns_server_keeps_its_requested_and_remembered_address() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.write_file("/etc/resolv.conf", "nameserver 10.1.2.53\n");
    let range = json!([{"subnet": "10.1.2.0/24", "rangeStart": "10.1.2.53", "rangeEnd": "10.1.2.53"}]);
    let conf = Conf::macvlan("lan").range_set(range).ipam("args", json!({"stableAddresses": true}));

    let (pi_hole, _) = host.attach(&conf.clone().with("runtimeConfig", json!({"ips": ["10.1.2.53"]})), "pi-hole");
    host.del(&conf, &pi_hole).succeeds_silently();
    host.add(&conf, &host.sandbox("other")).fails().assert_contains(&[
        "no IP addresses available",
        "10.1.2.53 has no",
        "--ip",
    ]);
    assert_eq!(host.add(&conf, &pi_hole).result().ip().to_string(), "10.1.2.53");
}

#[test]
fn the_neighbour_entry_of_an_ended_container_does_not_use_up_its_address() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.ip_batch(&["link add shim link eth0 up type macvlan mode bridge", "route add 10.1.2.64/32 dev shim"]);
    let range = json!([{"subnet": "10.1.2.0/24", "rangeStart": "10.1.2.64", "rangeEnd": "10.1.2.64"}]);
    let conf = Conf::macvlan("lan").range_set(range).ipam("args", json!({"stableAddresses": true}));
    let (one, _) = host.attach(&conf, "one");
    host.run("ip neighbour replace 10.1.2.64 dev shim lladdr 02:00:00:00:00:64 nud stale");
    host.del(&conf, &one).succeeds_silently();

    assert_eq!(host.attach(&conf, "two").1.ip().to_string(), "10.1.2.64");
}

#[test]
fn two_networks_of_cnm_on_one_lan_choose_different_addresses() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let [shop, blog] =
        ["shop", "blog"].map(|name| network_from(name, 64).ipam("args", json!({"stableAddresses": true})));

    let (one, first) = host.attach(&shop, "one");
    assert_eq!(first.ip().to_string(), "10.1.2.64");
    assert_eq!(
        Vec::from_iter(host.attach(&blog, "two").1.addresses().iter().map(ToString::to_string)),
        ["10.1.2.65/24", "fd00:1:2::65/64"]
    );

    // A container does not get its earlier address back while the other network has it.
    host.del(&shop, &one).succeeds_silently();
    let _three = host.attach(&blog.with("runtimeConfig", json!({"ips": ["10.1.2.64"]})), "three");
    assert_eq!(host.add(&shop, &one).result().ip().to_string(), "10.1.2.66");
}
