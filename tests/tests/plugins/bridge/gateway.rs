//! `isGateway`, `isDefaultGateway` and `forceAddress`.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::bridge::{V4, V6, dual_stack_network, ipv4_network};

#[test]
fn is_gateway_assigns_the_gateway_address_and_enables_forwarding() {
    let host = Host::new();
    let (one, result) = host.attach(&dual_stack_network().with("isGateway", true), "one");
    assert_eq!(host.address_texts("br-web"), ["10.1.2.1/24", "fd00:1:2::1/64"]);
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "1");
    assert_eq!(host.sysctl("net/ipv6/conf/all/forwarding"), "1");
    assert_eq!(result["ips"][0]["gateway"], "10.1.2.1");
    assert_eq!(result["ips"][1]["gateway"], "fd00:1:2::1");
    assert!(!one.has_route("default", ""), "isGateway adds no default route");
}

#[test]
fn forwarding_is_enabled_only_for_the_networks_families() {
    let host = Host::new();
    let _ = host.attach(&ipv4_network().with("isGateway", true), "one");
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "1");
    assert_eq!(host.sysctl("net/ipv6/conf/all/forwarding"), "0");
}

#[test]
fn is_default_gateway_adds_default_routes() {
    let host = Host::new();
    let (one, result) = host.attach(&dual_stack_network().with("isDefaultGateway", true), "one");
    assert!(one.has_route("default", "10.1.2.1"));
    assert!(one.has_route("default", "fd00:1:2::1"));
    let routes = json!([{ "dst": "0.0.0.0/0", "gw": "10.1.2.1" }, { "dst": "::/0", "gw": "fd00:1:2::1" }]);
    assert_eq!(result["routes"], routes);
}

#[test]
fn the_gateway_of_the_range_is_used() {
    let host = Host::new();
    let set = json!([{ "subnet": V4, "gateway": "10.1.2.99" }]);
    let conf = Conf::bridge("web").with("isDefaultGateway", true).range_set(set);
    let (one, result) = host.attach(&conf, "one");
    assert_eq!(host.address_texts("br-web"), ["10.1.2.99/24"]);
    assert_eq!(result.gateway(0).to_string(), "10.1.2.99");
    assert!(one.has_route("default", "10.1.2.99"));
}

#[test]
fn routes_of_ipam_are_added() {
    let host = Host::new();
    let routes =
        json!([{ "dst": "192.0.2.0/24" }, { "dst": "203.0.113.0/24", "gw": "10.1.2.7" }, { "dst": "fd00:9::/48" }]);
    let conf = dual_stack_network().with("isGateway", true).ipam("routes", routes.clone());
    let (one, result) = host.attach(&conf, "one");
    assert!(one.has_route("192.0.2.0/24", "10.1.2.1"), "a route without gateway uses the bridge's address");
    assert!(one.has_route("203.0.113.0/24", "10.1.2.7"));
    assert!(one.has_route("fd00:9::/48", "fd00:1:2::1"));
    assert_eq!(result["routes"], routes);
}

#[test]
fn add_fails_if_the_bridge_has_another_ipv4_address() {
    let host = Host::new();
    let _ = host.attach(&ipv4_network().with("isGateway", true), "one");
    let other = Conf::bridge("web").with("name", "other").with("isGateway", true).subnet("10.9.9.0/24");
    let two = host.sandbox("two");
    let failure = host.add(&other, &two).fails();
    failure.assert_contains(&["br-web", "already has an IP address different from 10.9.9.1/24"]);
    host.del(&other, &two).succeeds_silently();
    assert_eq!(host.address_texts("br-web"), ["10.1.2.1/24"]);
}

#[test]
fn force_address_replaces_the_bridges_address() {
    let host = Host::new();
    let _ = host.attach(&ipv4_network().with("isGateway", true), "one");
    let other = Conf::bridge("web").with("name", "other").with("isGateway", true).with("forceAddress", true);
    let _ = host.attach(&other.subnet("10.9.9.0/24"), "two");
    assert_eq!(host.address_texts("br-web"), ["10.9.9.1/24"]);
}

#[test]
fn force_address_keeps_the_bridges_address_if_the_new_subnet_is_refused() {
    let host = Host::new();
    host.ip_batch(&["link add lan up type bridge", "address add 10.9.9.5/24 dev lan"]);
    let _running = host.attach(&ipv4_network().with("isGateway", true), "one");
    let before = host.address_texts("br-web");

    let other = Conf::bridge("web").with("name", "other").with("isGateway", true).with("forceAddress", true);
    host.add(&other.subnet("10.9.9.0/24"), &host.sandbox("two")).fails_with(7, &["would lose its connection"]);
    assert_eq!(host.address_texts("br-web"), before);
}

/// The kernel deletes the other addresses of a subnet with the first one, unless `promote_secondaries` is set.
#[test]
fn force_address_replaces_an_address_of_the_same_subnet() {
    let host = Host::new();
    for links in ["all", "default"] {
        host.set_sysctl(&format!("net/ipv4/conf/{links}/promote_secondaries"), "0");
    }
    let with_gateway = |gateway: &str| {
        let conf = Conf::bridge("web").with("isGateway", true).with("forceAddress", true);
        conf.range_set(json!([{ "subnet": V4, "gateway": gateway }]))
    };
    let _ = host.attach(&with_gateway("10.1.2.254"), "one");
    let _ = host.attach(&with_gateway("10.1.2.253"), "two");
    assert_eq!(host.address_texts("br-web"), ["10.1.2.253/24"]);
}

#[test]
fn a_bridge_can_have_ipv6_addresses_of_two_subnets() {
    let host = Host::new();
    let _ = host.attach(&Conf::bridge("web").with("isGateway", true).subnet(V6), "one");
    let other = Conf::bridge("web").with("name", "other").with("isGateway", true).subnet("fd00:7::/64");
    let _ = host.attach(&other, "two");
    let mut addresses = host.address_texts("br-web");
    addresses.sort();
    assert_eq!(addresses, ["fd00:1:2::1/64", "fd00:7::1/64"]);
}

#[test]
fn the_bridge_keeps_its_mac_address_when_ports_change() {
    let host = Host::new();
    let conf = ipv4_network().with("isGateway", true);
    let (_one, first) = host.attach(&conf, "one");
    let mac = host.link("br-web").mac;
    assert_eq!(first.mac("br-web"), Some(mac.clone()));
    let (two, _) = host.attach(&conf, "two");
    assert_eq!(host.link("br-web").mac, mac);
    host.del(&conf, &two).succeeds_silently();
    assert_eq!(host.link("br-web").mac, mac);
}
