//! The key `useInterfaceNetwork`, with a veth as the device.

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::json;

fn card() -> Conf {
    Conf::new("host-device", "card").version("1.1.0").with("device", "nic0").with("useInterfaceNetwork", true)
}

/// Gives the host the configured device `nic0`, and returns the machine at its other end.
fn add_device(host: &Host) -> Sandbox {
    let router = host.sandbox("router");
    host.run("ip link add nic0 up type veth peer name eth0 netns router");
    router.ip_batch(&[
        "link set eth0 up",
        "address add 10.20.0.1/24 dev eth0",
        "address add fd00:20::1/64 dev eth0 nodad",
        "address add 10.30.0.1/32 dev eth0",
        "address add fd00:30::1/128 dev eth0 nodad",
    ]);
    host.ip_batch(&[
        "address add 10.20.0.5/24 dev nic0 valid_lft 900 preferred_lft 900",
        "address add 169.254.7.7/16 dev nic0 scope link",
        "address add fd00:20::5/64 dev nic0 nodad",
        "address add fd00:21::5/64 dev nic0 nodad valid_lft 900 preferred_lft 900",
        "route add 10.30.0.0/24 via 10.20.0.1 src 10.20.0.5 mtu 1400",
        "route add fd00:30::/64 via fd00:20::1 src fd00:20::5",
        "route add fd00:31::/64 dev nic0",
        "route add fd00:32::/64 via fd00:20::1 proto ra",
        "route add default via 10.99.0.1 dev nic0 onlink table 100",
        "rule add priority 500 from 10.20.0.0/24 lookup 100",
        "rule add priority 501 from 10.21.0.0/24 lookup 100",
        "rule add priority 502 from 10.20.0.5 lookup 101",
    ]);
    router
}

#[test]
fn the_container_gets_the_addresses_routes_and_rules_of_the_device() {
    let host = Host::new();
    let _router = add_device(&host);
    let (one, result) = host.attach(&card(), "one");

    assert_eq!(
        result["ips"],
        json!([{"address": "10.20.0.5/24", "interface": 0}, {"address": "fd00:20::5/64", "interface": 0}])
    );
    one.assert_reaches("10.30.0.1".parse::<std::net::IpAddr>().unwrap());
    one.assert_reaches("fd00:30::1".parse::<std::net::IpAddr>().unwrap());
    let routes = one.run("ip route show table all");
    for route in ["src 10.20.0.5 mtu 1400", "default via 10.99.0.1 dev eth0 table 100 onlink", "fd00:31::/64 dev eth0"]
    {
        assert!(routes.contains(route), "{route}: {routes}");
    }
    assert!(!routes.contains("fd00:32:") && !routes.contains("fd00:21:") && !routes.contains("169.254"), "{routes}");
    let rules = one.run("ip rule");
    assert!(rules.contains("500:\tfrom 10.20.0.0/24 lookup 100") && rules.lines().count() == 4, "{rules}");

    host.check(&card().prev_result(&result), &one).succeeds_silently();
    one.run("ip route delete 10.30.0.0/24");
    assert!(host.check(&card().prev_result(&result), &one).fails().msg.contains("10.30.0.0/24"));

    host.del(&card(), &one).succeeds_silently();
    assert_eq!(one.run("ip rule").lines().count(), 3);
}

#[test]
fn an_ipam_plugin_may_add_addresses_or_only_routes() {
    let addresses = json!([{"address": "fd00:40::5/64", "gateway": "fd00:40::1"}]);
    for (addresses, count) in [(addresses, 3), (json!([]), 2)] {
        let host = Host::new();
        let _router = add_device(&host);
        let routes = json!([{"dst": "10.50.0.0/24", "gw": "10.20.0.1"}]);
        let conf = card().with("ipam", json!({"type": "static", "addresses": addresses, "routes": routes}));
        let (one, result) = host.attach(&conf, "one");

        assert_eq!(result["ips"].as_array().unwrap().len(), count);
        assert!(one.run("ip route").contains("10.50.0.0/24 via 10.20.0.1"));
        host.check(&conf.prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn a_pod_keeps_its_default_route() {
    let host = Host::new();
    let _router = add_device(&host);
    host.run("ip route replace default via 10.20.0.1");
    let (one, _) = host.attach(&Conf::bridge("first").subnet("10.1.2.0/24").with("isDefaultGateway", true), "one");

    let result =
        host.call("ADD", &card(), &one).ifname("net1").args("IgnoreUnknown=1;K8S_POD_UID=7f3a").run().succeeds();

    assert_eq!(one.json("ip -j route get 198.51.100.1")[0]["dev"], "eth0");
    assert!(one.run("ip route").contains("default via 10.20.0.1"));
    host.call("CHECK", &card().prev_result(&result), &one).ifname("net1").run().succeeds_silently();
}

#[test]
fn what_cannot_be_copied_is_refused_before_the_device_moves() {
    let host = Host::new();
    let _router = add_device(&host);
    host.run("ip rule add priority 503 from 10.20.0.5 dport 443 lookup 100");
    let one = host.sandbox("one");

    assert!(host.add(&card(), &one).fails().msg.contains("routing rule 503"));
    assert!(host.add(&card().with("DPDKMode", true), &one).fails().msg.contains("DPDK"));
    assert!(host.run("ip address show nic0").contains("10.20.0.5"));
}
