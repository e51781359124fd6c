//! The routes and rules that `sbr` gives a container.

use cnm_tests::{Conf, Host};
use serde_json::json;

use super::{call, container, network, sbr};

#[test]
fn packets_leave_by_the_interface_with_their_source_address() {
    let host = Host::new();
    let (one, result) = container(&host);
    assert_eq!(call(&host, "ADD", &sbr(), &one, &result).succeeds()["ips"], result["ips"]);
    let rules = one.run("ip rule show");
    assert!(rules.contains("from 10.7.0.2 lookup 100"), "{rules}");
    let route = one.run("ip route get 198.51.100.1 from 10.7.0.2");
    assert!(route.contains("via 10.7.0.1 dev net1"), "{route}");
    let route = one.run("ip route get 198.51.100.1 from 10.1.2.2");
    assert!(route.contains("via 10.1.2.1 dev eth0"), "{route}");
    assert!(!one.run("ip route show table main").contains("net1"));
    call(&host, "DEL", &sbr(), &one, &result).succeeds_silently();
    assert!(!one.run("ip rule show").contains("10.7.0.2"));
}

#[test]
fn moved_routes_keep_their_preferred_source_and_their_gateway() {
    let host = Host::new();
    let (one, _) = host.attach(&Conf::bridge("first").subnet("10.1.2.0/24").with("isDefaultGateway", true), "one");
    let conf = network().ipam("routes", json!([{ "dst": "0.0.0.0/0", "gw": "10.7.0.9" }]));
    let result = host.call("ADD", &conf, &one).ifname("net1").run().succeeds();
    call(&host, "ADD", &sbr(), &one, &result).succeeds();

    let routes = one.routes_of("100");
    assert!(routes.iter().any(|route| route.to == "10.7.0.0/24" && route.json["prefsrc"] == "10.7.0.2"), "{routes:?}");
    assert_eq!(one.json("ip -j route get 198.51.100.1 from 10.7.0.2")[0]["gateway"], "10.7.0.9");
    assert_eq!(one.json("ip -j route get 198.51.100.1")[0]["dev"], "eth0");
}
