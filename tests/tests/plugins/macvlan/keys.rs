//! Keys of the configuration, and the result.

use cnm_tests::{Conf, Host, Lan, Link};
use serde_json::json;

use crate::macvlan::{V4, dual_stack_network, ipv4_network};

fn mode(link: &Link) -> &str {
    link.json["linkinfo"]["info_data"]["mode"].as_str().unwrap_or_default()
}

#[test]
fn the_result_has_one_interface_with_all_addresses() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, result) = host.attach(&dual_stack_network(), "one");
    assert_eq!(result.interfaces(), ["eth0"]);
    assert_eq!(result["interfaces"][0]["sandbox"], one.path());
    assert_eq!(result.mac("eth0"), Some(one.link("eth0").mac));
    assert_eq!((&result["ips"][0]["interface"], &result["ips"][1]["interface"]), (&json!(0), &json!(0)));
    let addresses: Vec<String> = result.addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.1.2.100/24", "fd00:1:2::100/64"]);
    assert_eq!(one.address_texts("eth0"), addresses);
    assert!(one.has_route("default", "10.1.2.1") && one.has_route("default", "fd00:1:2::1"), "{:?}", one.routes());
    let link = one.link("eth0");
    assert_eq!((link.kind.as_str(), mode(&link), link.up), ("macvlan", "bridge", true));
}

#[test]
fn ipv6_is_enabled_in_the_sandbox() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let one = host.sandbox("one");
    one.disable_ipv6();
    let result = host.add(&dual_stack_network(), &one).result();
    assert_eq!(result.addresses().len(), 2);
    assert_eq!(one.address_texts("eth0"), ["10.1.2.100/24", "fd00:1:2::100/64"]);
    one.assert_ipv6_enabled(&["lo", "eth0"]);
}

#[test]
fn the_host_may_have_an_interface_of_the_same_name() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let before = host.link("eth0");
    let (one, _) = host.attach(&ipv4_network(), "one");
    assert_eq!(one.link("eth0").kind, "macvlan");
    assert_eq!(host.link("eth0").mac, before.mac);
    host.del(&ipv4_network(), &one).succeeds_silently();
    assert_eq!(host.link("eth0").index, before.index);
}

#[test]
fn the_default_master_is_the_interface_of_the_default_route() {
    for conf in [ipv4_network().without("master"), ipv4_network().with("master", "")] {
        let host = Host::new();
        let lan = Lan::new(&host);
        host.run("ip link add other type veth peer name end");
        host.run("ip link set other up");
        let (one, result) = host.attach(&conf, "one");
        lan.station.assert_reaches(result.ip());
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn the_default_master_is_found_by_an_ipv6_default_route() {
    let host = Host::new();
    let lan = Lan::new(&host);
    host.run("ip -4 route del default");
    let (_one, result) = host.attach(&crate::macvlan::ipv4_network().without("master"), "one");
    lan.station.assert_reaches(result.ip());
}

#[test]
fn all_modes_are_supported() {
    for (key, wanted) in [
        (json!(null), "bridge"),
        (json!(""), "bridge"),
        (json!("bridge"), "bridge"),
        (json!("private"), "private"),
        (json!("vepa"), "vepa"),
        (json!("passthru"), "passthru"),
    ] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (one, _) = host.attach(&ipv4_network().with("mode", key.clone()), "one");
        assert_eq!(mode(&one.link("eth0")), wanted, "{key}");
    }
}

#[test]
fn an_unknown_mode_or_master_is_refused() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let one = host.sandbox("one");
    let before = host.snapshot();
    for mode in ["source", "Bridge", "macvlan"] {
        host.add(&ipv4_network().with("mode", mode), &one).fails().assert_contains(&["unknown macvlan mode", mode]);
        host.assert_unchanged(&before);
    }
    host.add(&ipv4_network().with("master", "nothing"), &one).fails().assert_contains(&["Link not found"]);
    host.assert_unchanged(&before);
}

#[test]
fn mtu_is_at_most_the_masters_mtu() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.run("ip link set eth0 mtu 1450");
    for (key, wanted) in [(json!(null), 1450), (json!(0), 1450), (json!(1300), 1300), (json!(1450), 1450)] {
        let conf = ipv4_network().with("mtu", key);
        let (one, _) = host.attach(&conf, &format!("s{wanted}"));
        assert_eq!(one.link("eth0").mtu, wanted);
        host.del(&conf, &one).succeeds_silently();
        one.delete();
    }
    let one = host.sandbox("one");
    for mtu in [1451, -1] {
        let _ = host.add(&ipv4_network().with("mtu", mtu), &one).fails();
    }
    host.add(&ipv4_network().with("mtu", 1451), &one)
        .fails()
        .assert_contains(&["invalid MTU 1451, must be [0, master MTU(1450)]"]);
    assert!(!one.has_link("eth0"));
}

#[test]
fn mac_of_runtime_config_precedes_cni_args_and_the_configuration() {
    const CONF: &str = "02:00:00:00:00:0a";
    const ARGS: &str = "02:00:00:00:00:0b";
    const RUNTIME: &str = "02:00:00:00:00:0c";
    let host = Host::new();
    let _lan = Lan::new(&host);
    let own = ipv4_network().with("mac", CONF);
    let both = own.clone().with("runtimeConfig", json!({ "mac": RUNTIME }));
    for (name, conf, args, wins) in [
        ("conf", &own, "", CONF),
        ("args", &own, "IgnoreUnknown=1;MAC=02:00:00:00:00:0b", ARGS),
        ("runtime", &both, "IgnoreUnknown=1;K8S_POD_NAME=x;MAC=02:00:00:00:00:0b", RUNTIME),
    ] {
        let sandbox = host.sandbox(name);
        let result = host.call("ADD", conf, &sandbox).args(args).run().result();
        assert_eq!(result.mac("eth0").as_deref(), Some(wins), "{name}");
        assert_eq!(sandbox.link("eth0").mac, wins, "{name}");
        host.call("DEL", conf, &sandbox).args(args).run().succeeds_silently();
    }
}

#[test]
fn without_ipam_the_container_gets_a_link_without_addresses() {
    for ipam in [json!(null), json!({}), json!({ "type": "" })] {
        let host = Host::new();
        let lan = Lan::new(&host);
        let conf = Conf::macvlan("lan").with("ipam", ipam);
        let (one, result) = host.attach(&conf, "one");
        assert_eq!(result.interfaces(), ["eth0"]);
        assert!(result["ips"].is_null() && result["routes"].is_null(), "{result:?}");
        assert!(one.link("eth0").up);
        assert_eq!(one.address_texts("eth0"), Vec::<String>::new());
        assert_eq!(host.list_directory("/var/lib/cni"), Vec::<String>::new());
        one.run("ip addr add 10.1.2.77/24 dev eth0");
        one.assert_reaches("10.1.2.20");
        lan.station.assert_reaches("10.1.2.77");
        host.del(&conf, &one).succeeds_silently();
        assert!(!one.has_link("eth0"));
    }
}

#[test]
fn dns_of_ipam_is_ignored() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.write_file("/etc/cni/resolv", "nameserver 192.0.2.53\n");
    let conf = ipv4_network().ipam("resolvConf", "/etc/cni/resolv");
    let (_one, result) = host.attach(&conf, "one");
    assert!(result["dns"]["nameservers"].is_null(), "{result:?}");
    let (_two, result) = host.attach(&conf.with("dns", json!({ "nameservers": ["192.0.2.54"] })), "two");
    assert_eq!(result["dns"]["nameservers"], json!(["192.0.2.54"]));
}

/// These are the configurations that podman and nerdctl write.
#[test]
fn configurations_of_podman_and_nerdctl_work() {
    let routes = json!([{ "dst": "0.0.0.0/0" }]);
    let ranges = json!([[{ "subnet": V4, "rangeStart": "10.1.2.100", "gateway": "10.1.2.1" }]]);
    let ipam = json!({ "type": "host-local", "routes": routes, "ranges": ranges });
    for (mode, mtu) in [("bridge", 1400), ("", 0), ("vepa", 0)] {
        let host = Host::new();
        let lan = Lan::new(&host);
        let conf = Conf::new("macvlan", "mv").version("0.4.0").with("master", "").with("mode", mode).with("mtu", mtu);
        let conf = conf.with("ipam", ipam.clone()).with("capabilities", json!({ "ips": true }));
        let (one, result) = host.attach(&conf, "one");
        one.assert_reaches("198.51.100.2");
        lan.station.assert_reaches(result.ip());
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        host.del(&conf.clone().prev_result(&result), &one).succeeds_silently();
    }
}
