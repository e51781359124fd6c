//! Keys that name an existing link by one of its alternative names (`altname`).

mod vm;

use cnm_tests::{Conf, Host, Lan, Namespace};
use serde_json::json;

use super::assert_intact;

const LONG: &str = "enp130s0f0np0v11";
const NAMES: [&str; 2] = ["short", LONG];

fn add_names(namespace: &Namespace, link: &str) {
    namespace.run(&format!("ip link property add dev {link} altname {}", NAMES.join(" altname ")));
}

fn network(kind: &str, key: &str, name: &str) -> Conf {
    Conf::new(kind, "lan").version("1.1.0").with(key, name).subnet("10.7.0.0/24")
}

/// Calls every command for one container. `inspect` runs while the container is connected.
fn call_all_commands(host: &Host, conf: &Conf, inspect: impl Fn()) {
    host.status_of_containers(conf).succeeds_silently();
    let (one, result) = host.attach(conf, "one");
    assert_intact(host, conf, &one, &result);
    inspect();
    host.del(conf, &one).succeeds_silently();
    assert!(!one.has_link("eth0"));

    host.add(conf, &one).succeeds();
    host.gc(&conf.clone().valid_attachments(&[])).succeeds_silently();
    assert!(!one.has_link("eth0"));
    host.delete(one);
}

#[test]
fn macvlan_finds_its_parent() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    add_names(&host, "eth0");
    for name in NAMES {
        call_all_commands(&host, &network("macvlan", "master", name), || ());
        let conf = network("macvlan", "parent", name).with("hostAccess", true).with("hostAddress", "10.7.0.250");
        call_all_commands(&host, &conf, || ());
    }
}

#[test]
fn a_vlan_interface_with_a_long_name_is_not_created() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    add_names(&host, "eth0");
    let conf = network("macvlan", "master", &format!("{LONG}.10"));
    host.status(&conf).fails_with(50, &[".10 is missing"]);
    host.add(&conf, &host.sandbox("one")).fails().assert_contains(&["failed to lookup master", "at most 15 bytes"]);
}

#[test]
fn host_device_gives_the_device_back_under_its_primary_name() {
    let host = Host::new();
    host.run("ip link add card type veth peer name cable");
    host.run("ip link set cable up");
    add_names(&host, "card");
    let one = host.sandbox("one");
    for name in NAMES {
        let conf = network("host-device", "device", name);
        let result = host.add(&conf, &one).result();
        assert_intact(&host, &conf, &one, &result);
        host.del(&conf, &one).succeeds_silently();
        assert!(host.has_link("card"));

        // The kernel moves a network card back like this when the sandbox is deleted.
        host.add(&conf, &one).succeeds();
        one.run(&format!("ip link set eth0 netns {} name dev7", host.net_path()));
        host.gc(&conf.clone().valid_attachments(&[])).succeeds_silently();
        assert!(host.has_link("card"));
    }
}

#[test]
fn the_rules_of_a_bridge_have_its_primary_name() {
    let host = Host::new();
    host.run("ip link add br0 up type bridge");
    add_names(&host, "br0");
    for name in NAMES {
        let conf = network("bridge", "bridge", name).with("isGateway", true);
        for conf in [conf.clone().with("gatewayModeIPv4", "nat"), conf.with("internal", true)] {
            call_all_commands(&host, &conf, || {
                assert_ne!(host.ruleset().mentions("\"br0\""), [""; 0]);
                assert_eq!(host.ruleset().mentions(&name[..5]), [""; 0]);
            });
        }
        assert!(host.has_link("br0"));
    }
}

#[test]
fn a_bridge_with_a_long_name_is_not_created_and_del_does_not_need_it() {
    let host = Host::new();
    host.run("ip link add br0 up type bridge");
    add_names(&host, "br0");
    let conf = network("bridge", "bridge", LONG);
    let (one, _) = host.attach(&conf, "one");
    host.run("ip link del br0");
    host.assert_add_fails(&conf, 7, &["an existing bridge's alternative name"]);
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(host.reserved_addresses("lan"), [""; 0]);
}

#[test]
fn a_trusted_interface_needs_its_primary_name() {
    let host = Host::new();
    host.run("ip link add card type veth peer name cable");
    add_names(&host, "card");
    let conf = network("bridge", "gatewayModeIPv4", "nat").with("isGateway", true);
    host.assert_add_fails(&conf.with("trustedInterfaces", json!([LONG])), 7, &["use the interface's primary name"]);
}

#[test]
fn tap_finds_the_bridge_in_the_container() {
    let host = Host::new();
    let one = host.sandbox("one");
    one.run("ip link add br0 type bridge");
    add_names(&one, "br0");
    for name in NAMES {
        let conf = network("tap", "bridge", name);
        host.status(&conf).succeeds_silently();
        let result = host.add(&conf, &one).result();
        assert_eq!(one.ports("br0"), ["eth0"]);
        assert_intact(&host, &conf, &one, &result);
        host.del(&conf, &one).succeeds_silently();
    }
}

#[test]
fn a_vrf_with_a_long_name_is_not_created() {
    let (host, one, result) = Host::with_container(&Conf::bridge("lan").subnet("10.7.0.0/24"));
    let conf = Conf::new("vrf", "lan").with("vrfname", LONG);
    host.add_chained(&conf, &one, &result).fails_with(7, &["has no VRF", "at most 15 bytes"]);
}
