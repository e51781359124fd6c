//! No container starts if its lists cannot be read or enforced.

use cnm_tests::{Conf, Host};
use serde_json::json;

use super::{DRIVERS, FILE, Site};
use crate::test_host::{TestHost, has_link};

#[test]
fn create_names_the_cause() {
    let host = TestHost::new();
    for (options, cause) in [
        ("-o allowTo=", "the list is empty"),
        ("-o allowTo", "the list is empty"),
        ("-o allowFrom=example.com", "\"example.com\": only allowTo takes names"),
        ("-o allowFrom=10.0.0.1:80", "without a port"),
        ("-d ptp -o allowto=none", "did you mean allowTo?"),
        ("-d ptp -o allow-from=none", "did you mean allowFrom?"),
        ("--label cnm.allowTo=none", "give the option -o allowTo"),
        ("-d macvlan -o allowTo=none", "do not pass the host's routing"),
        ("-d ipvlan -o allowFrom=none", "do not pass the host's routing"),
        ("-d host-device -o allowTo=none", "do not pass the host's routing"),
        ("-o mode=unmanaged -o bridge=br0 -o allowTo=none", "do not pass the host's routing"),
        ("-o vlan=7 -o allowTo=none", "with the option vlan"),
        ("-o vrf=blue -o allowTo=none", "with the option vrf"),
    ] {
        host.assert_refuses(&format!("create {options} box"), cause);
    }
}

#[test]
fn a_file_whose_lists_cannot_hold_connects_no_container() {
    let site = Site::new();
    let app = site.sandbox("app");
    let _first = site.connect("box", "first", "");
    site.ip_batch(&["link add br0 up type bridge", "link add br1 up type bridge", "link add up0 master br1 type veth"]);
    for (mut plugin, list, cause) in [
        (json!({"type": "macvlan", "master": "eth0"}), json!(["none"]), "do not pass the host's routing"),
        (json!({"type": "bridge", "bridge": "br0"}), json!(["none"]), "not the only gateway"),
        (json!({"type": "bridge", "bridge": "br1", "isGateway": true}), json!(["none"]), "the port up0"),
        (json!({"type": "bridge", "bridge": "br-box"}), json!(["none"]), "allow-lists of another network"),
        (json!({"type": "ptp"}), json!([]), "allowTo: the list is empty"),
        (json!({"type": "ptp"}), json!(["10.0.0.0/40"]), "prefix length"),
    ] {
        plugin["ipam"] = json!({"type": "host-local", "subnet": "10.97.0.0/24"});
        site.add_network("net", "1.0.0", json!([plugin, {"type": "firewall", "allowTo": list}]));
        site.assert_refuses("connect net app", cause);
        assert!(!has_link(&app, "eth0"), "{cause}");
    }
    site.cnm("check box first");
    site.cnm("disconnect box first");
    site.assert_no_lists();
}

#[test]
fn a_plugin_other_than_firewall_refuses_a_list_but_still_deletes() {
    let host = Host::new();
    let bridge = Conf::bridge("web").subnet("10.1.2.0/24");
    let misplaced = bridge.clone().with("allowto", json!(["none"]));
    let refused = host.sandbox("refused");
    host.add(&misplaced, &refused).fails_with(7, &["allowTo has no effect in the plugin bridge"]);
    for conf in [
        bridge.clone().with("allow_to", json!(["none"])),
        bridge.clone().with("ipam", json!({"type": "host-local", "subnet": "10.1.2.0/24", "allowTo": ["none"]})),
    ] {
        host.add(&conf, &refused).fails_with(7, &["allowTo has no effect"]);
    }
    assert!(!has_link(&refused, "eth0"));

    let (running, result) = host.attach(&bridge, "running");
    let portmap = Conf::new("portmap", "web").with("allowFrom", json!(["none"]));
    host.add_chained(&portmap, &running, &result).fails_with(7, &["allowFrom has no effect"]);
    host.del(&misplaced, &running).succeeds_silently();
    assert!(!has_link(&running, "eth0"));
}

#[test]
fn connect_refuses_a_list_that_no_plugin_sees() {
    let site = Site::new();
    let app = site.sandbox("app");
    site.set_list("allowTo", "");
    let file = site.read_file(FILE).unwrap();
    site.write_file(FILE, file.replacen('{', r#"{"allowTo": ["none"],"#, 1));
    site.assert_refuses("connect box app", "allowTo has no effect beside");

    site.write_file(FILE, file);
    site.edit("firewall", |firewall| firewall["args"] = json!({"allowTo": ["none"]}));
    site.assert_refuses("connect box app", "allowTo has no effect in \"args\"");
    assert!(!has_link(&app, "eth0"));
}

#[test]
fn a_failed_main_plugin_leaves_no_lists() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let _app = site.sandbox("app");
        site.cnm_error("connect box app --cap {\"ips\":[\"10.7.0.2\"]}");
        // Only the lists can have created the table, because the main plugin has failed before its rules.
        site.run("nft list table inet cnm");
        site.assert_no_lists();
    }
}

#[test]
fn a_repair_adds_no_lists_to_a_bridge_with_an_uplink() {
    let site = Site::new();
    site.ip_batch(&["link add br0 up type bridge", "link add up0 master br0 type veth"]);
    let bridge = json!({"type": "bridge", "bridge": "br0", "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    site.add_network("net", "1.0.0", json!([bridge]));
    let _app = site.connect("net", "app", "");

    site.add_network("net", "1.0.0", json!([bridge, {"type": "firewall", "allowTo": ["none"]}]));
    site.assert_reports("repair", "the port up0");
    site.assert_no_lists();
}

#[test]
fn a_later_uplink_is_reported_and_the_lists_are_still_restored() {
    let site = Site::new();
    let app = site.app();
    site.run("ip link add up0 master br-box type veth");
    site.assert_reports("status", "the port up0");
    site.run("nft flush ruleset");
    site.assert_reports("repair", "the port up0");
    site.around.assert_allow_to(&app);
}

#[test]
fn a_misspelt_key_removes_no_list() {
    let site = Site::new();
    let app = site.app();
    site.set_list("allowTo", "");
    site.set_list("allow_to", "none");
    site.assert_reports("repair", "did you mean allowTo?");
    site.around.assert_allow_to(&app);
}
