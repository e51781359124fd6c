//! A key that should protect a network, but would not: new containers are refused, and running ones keep working.

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

use crate::test_host::{TestHost, cnm_program, has_link};

const FILE: &str = "/run/conf/zz-web.conflist";

#[test]
fn create_refuses_an_option_that_is_empty_or_contradictory_or_not_the_drivers() {
    let host = TestHost::new();
    for (options, expected) in [
        ("-o acceptPublishedPorts=", "the value is empty"),
        ("-o icc=", "the value is empty"),
        ("-d macvlan -o slaac=", "the value is empty"),
        ("-d macvlan -o parent=", "the option parent is empty"),
        ("-d macvlan --internal -o master=", "the option master is empty"),
        ("-o gatewayModeIPv4=", "gatewayModeIPv4 of the plugin bridge is empty"),
        ("-o com.docker.network.bridge.host_binding_ipv4=", "defaultHostIP of the plugin portmap is empty"),
        ("-o icc=false -o icc=true", "icc=true replaces icc=false"),
        ("-o isolate=true -o isolate=false", "isolate=false replaces isolate=true"),
        ("-o allowTo=none -o allowTo=internet", "allowTo=internet replaces allowTo=none"),
        ("-o icc=true -o com.docker.network.bridge.enable_icc=false", "the same option"),
        ("-d ptp -o internal=true", "internal has no effect in the plugin ptp"),
        ("-d ipvlan --internal", "an ipvlan network cannot be cut off from the LAN"),
        ("-d ptp -o icc=false", "the driver ptp has no option icc"),
        ("-d ptp -o isolate=true", "the driver ptp has no option isolate"),
        ("-d ptp -o com.docker.network.bridge.gateway_mode_ipv4=nat", "the driver ptp has no option"),
    ] {
        host.assert_refuses(&format!("network create {options} web"), expected);
        assert_eq!(host.read_file(FILE), None, "{options}");
    }

    let warnings =
        host.cnm_warnings("network create -o acceptPublishedPorts -o icc -o icc=1 -o mtu=1300 -o mtu=1400 web");
    assert!(warnings.contains("mtu=1400 replaces mtu=1300"), "{warnings}");
    assert!(!warnings.contains("acceptPublishedPorts") && !warnings.contains("icc"), "{warnings}");
}

#[test]
fn connect_refuses_a_mistake_in_the_file_and_a_running_container_with_it_keeps_working() {
    for (parent, key, value, expected) in [
        ("", "internal", json!(true), "internal has no effect beside"),
        ("", "acceptPublishedPorts", json!(false), "acceptPublishedPorts has no effect beside"),
        ("", "internl", json!(true), "did you mean internal?"),
        ("", "allow_to", json!(["none"]), "did you mean allowTo?"),
        ("/plugins/0", "gatewayModeIPv6", json!(""), "gatewayModeIPv6 of the plugin bridge is empty"),
        ("/plugins/1", "defaultHostIP", json!(""), "defaultHostIP of the plugin portmap is empty"),
        ("/plugins/1", "icc", json!(false), "icc has no effect in the plugin portmap"),
    ] {
        let host = TestHost::new();
        let [_running, new] = ["running", "new"].map(|name| host.sandbox(name));
        host.cnm("network create --disable-dns web");
        host.cnm("network create --disable-dns other");
        host.cnm("connect web running -p 8080:80");
        let mut network: Value = serde_json::from_str(&host.read_file(FILE).unwrap()).unwrap();
        network.pointer_mut(parent).unwrap()[key] = value;
        host.write_file(FILE, network.to_string());
        host.save_file_with_results("web");

        host.assert_refuses("connect web new", expected);
        assert!(!has_link(&new, "eth0"));
        assert!(host.run_cnm("status").text().contains(expected), "{key}");

        host.run("nft flush ruleset");
        // The second network makes cnm publish the port again, which is an ADD of `portmap`.
        for line in
            ["repair", "check web running", "connect other running -p 8080:80", "repair", "disconnect web running"]
        {
            assert!(!host.cnm_warnings(line).contains("error"), "{key}: {line}");
        }
    }
}

#[test]
fn connect_refuses_a_misspelt_key_only_if_a_protection_is_lost() {
    let host = TestHost::new();
    let _job = host.sandbox("job");
    let write = |mut bridge: Value| {
        bridge["type"] = json!("bridge");
        host.add_network("net", "1.0.0", json!([bridge]));
    };
    for (keys, meant) in [
        (json!({"interal": true}), "internal"),
        (json!({"gatewayMode": "nat"}), "gatewayModeIPv4"),
        (json!({"gateway_mode_ipv6": "nat"}), "gatewayModeIPv6"),
        (json!({"isolate": true}), "gatewayModeIPv4"),
        (json!({"enable_icc": false}), "icc"),
        (json!({"macspofchk": true}), "macspoofchk"),
    ] {
        write(keys);
        host.assert_refuses("connect net job", &format!("did you mean {meant}?\n  correct the key"));
    }

    write(json!({"interface": "eth0", "isolate": false, "enable_icc": true, "interal": true, "internal": true}));
    host.cnm_warnings("connect net job");
}

#[test]
fn status_names_the_hosts_addresses_in_an_isolated_network() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --subnet 10.80.0.0/24 --internal -o gatewayModeIPv4=isolated -o bridge=web0 web");
    host.cnm("connect web one");
    assert!(!host.cnm("status").contains("isolated"));
    host.run("ip address add 10.80.0.1/24 dev web0");
    host.set_sysctl("net/ipv6/conf/all/disable_ipv6", "0");
    one.assert_reaches("10.80.0.1");

    let status = host.run_cnm("status").text();

    let (_, remedy) = status.split_once("addresses, run: ").unwrap_or_else(|| panic!("{status}"));
    let _ = host.start("sh", &["-c", remedy.lines().next().unwrap()]).finish().expect_success();
    assert_eq!(host.run("ip -o address show dev web0"), "");
    assert!(!host.cnm("status").contains("isolated"));

    // The host may need its addresses on a bridge to a LAN.
    host.ip_batch(&["tuntap add card mode tap", "link set card master web0", "address add 10.80.0.1/24 dev web0"]);
    let status = host.run_cnm("status").text();
    assert!(status.contains("a bridge of its own") && !status.contains("flush"), "{status}");
}

#[test]
fn podmans_driver_refuses_to_create_and_to_connect() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.run(&format!("ln -s {} /run/cnm-bridge", cnm_program()));
    let assert_refused = |command: &str, request: &Value, expected: &str| {
        host.write_file("/run/request", request.to_string());
        let line = format!("CNI_PATH={} /run/cnm-bridge {command} </run/request", host.plugins().directory());
        let output = host.start("sh", &["-c", &line]).finish();
        assert!(!output.status.success() && output.text().contains(expected), "{request}: {}", output.text());
    };
    let mut network = json!({"name": "web", "id": "1".repeat(64), "driver": "cnm-bridge", "internal": false,
        "subnets": [{"subnet": "10.89.0.0/24", "gateway": "10.89.0.1"}], "ipv6_enabled": false, "dns_enabled": false});

    for (options, expected) in [
        (json!({"icc": ""}), "icc is empty"),
        (json!({"acceptPublishedPorts": ""}), "acceptPublishedPorts is empty"),
        (json!({"gatewayModeIPv4": ""}), "is empty"),
        (json!({"icc": "true", "com.docker.network.bridge.enable_icc": "false"}), "the same option"),
    ] {
        network["options"] = options;
        assert_refused("create", &network, expected);
        let request = json!({"container_id": "one", "container_name": "one", "network": network,
            "network_options": {"interface_name": "eth0"}});
        assert_refused("setup /run/netns/one", &request, expected);
        assert!(!has_link(&one, "eth0"));
    }

    network["options"] = json!({"icc": "false"});
    network["labels"] = json!({"cnm.icc": "true"});
    assert_refused("create", &network, "icc=true replaces icc=false");
}

#[test]
fn podmans_macvlan_driver_refuses_an_empty_parent_and_an_empty_slaac() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.run(&format!("ln -s {} /run/cnm-macvlan", cnm_program()));
    for option in ["parent", "slaac"] {
        let network = json!({"name": "lan", "id": "1".repeat(64), "driver": "cnm-macvlan", "internal": true,
            "subnets": [{"subnet": "10.89.0.0/24"}], "ipv6_enabled": false, "dns_enabled": false, "options": {option: ""}});
        host.write_file("/run/request", network.to_string());

        let line = format!("CNI_PATH={} /run/cnm-macvlan create </run/request", host.plugins().directory());
        let output = host.start("sh", &["-c", &line]).finish();

        let expected = format!("the option {option} is empty");
        assert!(!output.status.success() && output.text().contains(&expected), "{}", output.text());
    }
}

#[test]
fn a_plugin_refuses_add_for_any_runtime_but_still_checks_and_deletes() {
    for (conf, key, value, expected) in [
        (Conf::new("ptp", "web"), "internal", json!(true), "internal has no effect in the plugin ptp"),
        (Conf::new("ptp", "web"), "icc", json!(false), "icc has no effect in the plugin ptp"),
        (Conf::bridge("web"), "gatewayModeIPv4", json!(""), "is empty"),
        (Conf::bridge("web"), "internal", json!(null), "is empty"),
    ] {
        let host = Host::new();
        let conf = conf.subnet("10.1.2.0/24");
        let mistaken = conf.clone().with(key, value);
        let refused = host.sandbox("refused");
        host.add(&mistaken, &refused).fails_with(7, &[expected]);
        assert!(!has_link(&refused, "eth0"));

        let (running, result) = host.attach(&conf, "running");
        host.check(&mistaken.clone().prev_result(&result), &running).succeeds_silently();
        host.del(&mistaken, &running).succeeds_silently();
    }
}

#[test]
fn a_plugin_accepts_another_plugins_key_that_protects_nothing() {
    let conf = Conf::new("ptp", "web").subnet("10.1.2.0/24").with("internal", json!(false)).with("icc", json!(true));
    let host = Host::new();
    let (one, _) = host.attach(&conf, "one");
    assert!(has_link(&one, "eth0"));
}
