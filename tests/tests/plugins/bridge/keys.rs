//! Other keys of the configuration.

use cnm_tests::{Conf, Host, eventually};
use serde_json::json;

use crate::bridge::{V4, dual_stack_network, ipv4_network, nat_network};

#[test]
fn the_result_lists_bridge_host_interface_and_container_interface() {
    let host = Host::new();
    let (one, result) = host.attach(&dual_stack_network().with("isGateway", true), "one");
    let names = result.interfaces();
    assert_eq!(names.len(), 3);
    assert_eq!((names[0].as_str(), names[2].as_str()), ("br-web", "eth0"));
    assert_eq!(result["cniVersion"], "1.0.0");
    assert_eq!(result["interfaces"][2]["sandbox"], one.path());
    assert!(result["interfaces"][0]["sandbox"].is_null() && result["interfaces"][1]["sandbox"].is_null());
    assert_eq!(result["ips"][0]["interface"], 2);
    assert_eq!(result["ips"][1]["interface"], 2);
    assert_eq!(result.mac("br-web"), Some(host.link("br-web").mac));
    assert_eq!(result.mac(&names[1]), Some(host.link(&names[1]).mac));
    assert_eq!(result.mac("eth0"), Some(one.link("eth0").mac));
}

#[test]
fn links_and_addresses_match_the_result() {
    let host = Host::new();
    let (one, result) = host.attach(&dual_stack_network(), "one");
    let addresses: Vec<String> = result.addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.1.2.2/24", "fd00:1:2::2/64"]);
    assert_eq!(one.address_texts("eth0"), addresses);
    assert_eq!(one.addresses("eth0")[0].broadcast, "10.1.2.255");
    let port = host.link(&result.host_link());
    assert_eq!((port.master.as_deref(), port.kind.as_str()), (Some("br-web"), "veth"));
    assert!(port.up && port.state == "UP", "{}", port.json);
    // The kernel updates the state of the bridge and of `eth0` a moment after the port's state.
    host.wait_until_up("br-web");
    one.wait_until_up("eth0");
}

#[test]
fn the_default_bridge_is_cni0() {
    let host = Host::new();
    let (_one, result) = host.attach(&Conf::new("bridge", "web").subnet(V4), "one");
    assert_eq!(result.interfaces()[0], "cni0");
    assert_eq!(host.ports("cni0"), [result.host_link()]);
}

#[test]
fn a_network_can_have_ipv6_only() {
    let host = Host::new();
    let (one, result) = host.attach(&Conf::bridge("web").with_nat().subnet("fd00:1:2::/64"), "one");
    assert_eq!(one.address_texts("eth0"), ["fd00:1:2::2/64"]);
    assert_eq!(result.gateway(0).to_string(), "fd00:1:2::1");
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "0");
    one.assert_reaches("fd00:1:2::1");
}

#[test]
fn ipv6_is_enabled_in_the_sandbox() {
    let host = Host::new();
    let one = host.sandbox("one");
    one.disable_ipv6();
    let result = host.add(&dual_stack_network(), &one).result();
    assert_eq!(result.addresses().len(), 2);
    assert_eq!(one.address_texts("eth0"), ["10.1.2.2/24", "fd00:1:2::2/64"]);
    one.assert_ipv6_enabled(&["lo", "eth0"]);
}

#[test]
fn mtu_applies_to_the_bridge_and_the_veth() {
    let host = Host::new();
    let (one, result) = host.attach(&ipv4_network().with("mtu", 1380), "one");
    assert_eq!(host.link("br-web").mtu, 1380);
    assert_eq!(host.link(&result.host_link()).mtu, 1380);
    assert_eq!(one.link("eth0").mtu, 1380);
}

#[test]
fn an_existing_bridge_is_not_changed() {
    let host = Host::new();
    host.run("ip link add br-web type bridge ageing_time 12300 priority 5");
    let before = host.link("br-web");
    let (_one, result) = host.attach(&ipv4_network(), "one");
    let after = host.link("br-web");
    assert_eq!(after.index, before.index);
    assert!(after.up);
    for key in ["ageing_time", "priority", "vlan_filtering"] {
        assert_eq!(after.json["linkinfo"]["info_data"][key], before.json["linkinfo"]["info_data"][key], "{key}");
    }
    assert_eq!(host.ports("br-web"), [result.host_link()]);
}

#[test]
fn hairpin_mode_sets_the_flag_of_the_port() {
    let host = Host::new();
    for (name, hairpin) in [("one", true), ("two", false)] {
        let (_sandbox, result) = host.attach(&ipv4_network().with("hairpinMode", hairpin), name);
        assert_eq!(host.link(&result.host_link()).port_flag("hairpin"), Some(hairpin));
    }
}

#[test]
fn promisc_mode_sets_the_flag_of_the_bridge() {
    let host = Host::new();
    let _ = host.attach(&ipv4_network(), "one");
    assert!(!host.link("br-web").promiscuous);
    let _ = host.attach(&ipv4_network().with("promiscMode", true), "two");
    assert!(host.link("br-web").promiscuous);
}

#[test]
fn hairpin_mode_and_promisc_mode_are_refused_together() {
    let host = Host::new();
    let one = host.sandbox("one");
    let before = host.snapshot();
    let both = ipv4_network().with("promiscMode", true).with("hairpinMode", true);
    host.add(&both, &one).fails().assert_contains(&["cannot set hairpin mode and promiscuous mode at the same time"]);
    host.assert_unchanged(&before);
}

#[test]
fn macspoofchk_drops_frames_with_another_source_mac() {
    let host = Host::new();
    let checked = ipv4_network().with("macspoofchk", true);
    let (one, first) = host.attach(&checked, "one");
    let (two, second) = host.attach(&checked, "two");
    one.assert_reaches(second.ip());
    let mac = one.link("eth0").mac;
    one.run("ip link set eth0 address 02:00:00:00:00:99");
    one.assert_cannot_reach(second.ip());
    // The other sandbox can still send: give it an address to ping.
    host.run("ip addr add 10.1.2.250/24 dev br-web");
    two.assert_reaches("10.1.2.250");
    one.run(&format!("ip link set eth0 address {mac}"));
    one.assert_reaches(second.ip());
    two.assert_reaches(first.ip());
}

#[test]
fn duplicate_address_detection_is_disabled() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network(), "one");
    assert_eq!(one.sysctl("net/ipv6/conf/eth0/accept_dad"), "0");
}

/// CVE-2020-10749. The router is on a port that the plugin has not created, because containers' ports drop router
/// advertisements.
#[test]
fn the_host_ignores_router_advertisements() {
    let host = Host::new();
    let (one, result) = host.attach(&dual_stack_network(), "one");
    assert_eq!(host.sysctl("net/ipv6/conf/br-web/accept_ra"), "0");
    let router = host.sandbox("router");
    host.run("ip link add cable master br-web type veth peer name eth0 netns router");
    host.run("ip link set cable up");
    router.run("ip link set eth0 up");
    eventually("the router has an address", || {
        let addresses = router.run("ip -6 -o address show dev eth0 scope link");
        if addresses.contains("inet6") && !addresses.contains("tentative") { Ok(()) } else { Err(addresses) }
    });
    eventually("the container accepts a router advertisement", || {
        router.send_router_advertisement("eth0", "2001:db8:bad::".parse().expect("a prefix"));
        let learned = one.has_route("2001:db8:bad::/64", "");
        if learned { Ok(()) } else { Err(format!("{:?}", one.routes())) }
    });
    for device in ["br-web", &result.host_link()] {
        assert_eq!(host.address_texts(device), Vec::<String>::new(), "{device}");
    }
    assert!(!host.has_route("2001:db8:bad::/64", "") && !host.has_route("default", ""), "{:?}", host.routes());
}

#[test]
fn without_ipam_the_container_gets_a_link_without_addresses() {
    for conf in [
        Conf::bridge("web"),
        Conf::bridge("web").with("ipam", json!({})),
        Conf::bridge("web").with("ipam", json!({ "type": "" })),
    ] {
        let host = Host::new();
        let (one, result) = host.attach(&conf, "one");
        assert_eq!(result.interfaces().len(), 3);
        assert!(result["ips"].is_null() && result["routes"].is_null(), "{result:?}");
        assert!(one.link("eth0").up);
        assert_eq!(one.address_texts("eth0"), Vec::<String>::new());
        assert_eq!(host.list_directory("/var/lib/cni"), Vec::<String>::new());
        let (two, _) = host.attach(&conf, "two");
        one.run("ip addr add 192.0.2.1/24 dev eth0");
        two.run("ip addr add 192.0.2.2/24 dev eth0");
        one.assert_reaches("192.0.2.2");
        host.del(&conf, &one).succeeds_silently();
        assert!(!one.has_link("eth0"));
    }
}

#[test]
fn keys_ignore_case_and_null_means_absent() {
    let host = Host::new();
    let conf = Conf::bridge("web")
        .with("ISGATEWAY", true)
        .with("IPMasq", true)
        .with("mtu", serde_json::Value::Null)
        .with("Documentation", "an unknown key")
        .with("IPAM", json!({ "TYPE": "host-local", "Ranges": [[{ "Subnet": V4 }]], "Documentation": 1 }));
    let (one, _) = host.attach(&conf, "one");
    assert_eq!(one.link("eth0").mtu, 1500);
    assert_eq!(host.address_texts("br-web"), ["10.1.2.1/24"]);
}

#[test]
fn a_sandbox_can_have_several_interfaces() {
    let host = Host::new();
    let outside = host.outside();
    let (one, _) = host.attach(&nat_network(), "one");
    let second = host.call("ADD", &nat_network(), &one).ifname("net1");
    let back = Conf::bridge("back").with("isGateway", true).subnet("10.5.0.0/24");
    let third = host.call("ADD", &back, &one).ifname("net2");
    // Without a gateway, because the sandbox already has default routes.
    let plain = second.conf(&dual_stack_network());
    assert_eq!(plain.run().result().addresses()[0].to_string(), "10.1.2.3/24");
    assert_eq!(third.run().result().addresses()[0].to_string(), "10.5.0.2/24");
    assert_eq!(host.ports("br-web").len(), 2);
    host.call("DEL", &back, &one).ifname("net2").run().succeeds_silently();
    host.call("DEL", &dual_stack_network(), &one).ifname("net1").run().succeeds_silently();
    assert!(one.has_link("eth0") && !one.has_link("net1") && !one.has_link("net2"));
    one.assert_reaches("198.51.100.2");
    drop(outside);
}
