//! Changes of the host's firewall and routes, and subnets that would disturb the host.

use cnm_tests::{Conf, Host, OUTSIDE, Sandbox, eventually};
use serde_json::json;

use super::V4;

/// Returns a network with IPv4 and IPv6 that reaches the outside.
fn web() -> Conf {
    Conf::bridge("web").subnet(V4).subnet("fd00:1:2::/64").with_nat()
}

/// Internal networks: one of the plugin `bridge`, one of `vxlan-overlay`.
fn internal() -> [Conf; 2] {
    let overlay = Conf::new("vxlan-overlay", "db").with("bridge", "br-db").with("vni", 42);
    let overlay = overlay.with("underlay", "eth0").with("peers", json!([OUTSIDE[0]]));
    let subnets =
        |conf: Conf| conf.host_range("10.1.3.0/24").host_range("fd00:1:3::/64").with_nat().with("internal", true);
    [subnets(Conf::bridge("db")), subnets(overlay)]
}

/// Adds routes to all container networks on the outside.
fn add_routes_to_containers(outside: &Sandbox) {
    outside.ip_batch(&["route add 10.1.0.0/16 via 198.51.100.1", "route add fd00:1::/32 via 2001:db8:51::1"]);
}

/// A restart of Debian's `nftables.service` runs `flush ruleset`.
#[test]
fn an_internal_network_stays_separated_after_all_firewall_rules_were_deleted() {
    for internal in internal() {
        let host = Host::new();
        let outside = host.outside();
        add_routes_to_containers(&outside);
        let (inside, its) = host.attach(&internal, "inside");
        // The first ADD of another network enables forwarding.
        let (open, others) = host.attach(&web(), "open");
        host.run("nft flush ruleset");
        for (family, server) in OUTSIDE.into_iter().enumerate() {
            let (address, other) = (its.addresses()[family].addr(), others.addresses()[family].addr());
            outside.assert_reaches(other);
            let gateway = its.gateway(family);
            inside.run(&format!("ip route replace default via {gateway}"));
            inside.assert_reaches(gateway);
            inside.assert_cannot_reach(server);
            inside.assert_cannot_reach(other);
            outside.assert_cannot_reach(address);
            open.assert_cannot_reach(address);
        }
    }
}

#[test]
fn check_finds_and_add_restores_missing_routing_rules_of_an_internal_network() {
    let [db, _] = internal();
    let host = Host::new();
    let (one, result) = host.attach(&db, "one");
    let check = || host.check(&db.clone().prev_result(&result), &one);
    check().succeeds_silently();
    let rules = |family: &str| host.run(&format!("ip {family} rule"));
    let before = ["-4", "-6"].map(rules);
    for family in ["-4", "-6"] {
        host.run(&format!("ip {family} rule del iif br-db prohibit"));
        check().fails().assert_contains(&["routing rule", "br-db", "prohibit", "missing"]);
        let _ = host.attach(&db, &format!("after{family}"));
        assert_eq!(["-4", "-6"].map(rules), before);
        check().succeeds_silently();
    }
}

#[test]
fn a_network_whose_internal_was_removed_is_open_after_its_last_endpoint_was_deleted() {
    for internal in internal() {
        let host = Host::new();
        let outside = host.outside();
        add_routes_to_containers(&outside);
        let (one, result) = host.attach(&internal, "one");
        let open = internal.with("internal", false);
        host.del(&open.clone().prev_result(&result), &one).succeeds_silently();
        let (two, _) = host.attach(&open, "two");
        for server in OUTSIDE {
            two.assert_reaches(server);
        }
    }
}

/// With forwarding enabled, the kernel ignores router advertisements unless `accept_ra` is 2.
#[test]
fn add_keeps_the_hosts_default_route_from_a_router_advertisement() {
    let host = Host::new();
    let outside = host.outside();
    // The outside machine's neighbour advertisements must also say that it is a router.
    outside.set_sysctl("net/ipv6/conf/all/forwarding", "1");
    outside.run("ip addr add 2001:db8:99::1/128 dev lo nodad");
    host.run("ip -6 route del default");
    let wait_for_default_route = || {
        eventually("the host has a default route", || {
            outside.send_router_advertisement("eth0", "2001:db8:51::".parse().expect("a prefix"));
            let routes = host.run("ip -6 route show default");
            if routes.contains("proto ra") { Ok(()) } else { Err(routes) }
        });
    };
    wait_for_default_route();
    let (one, _) = host.attach(&web(), "one");
    assert_eq!(host.sysctl("net/ipv6/conf/all/forwarding"), "1");
    let routes = host.run("ip -6 route show default");
    assert!(routes.contains("proto ra"), "{routes:?}");
    host.assert_reaches("2001:db8:99::1");
    one.assert_reaches("2001:db8:99::1");
    // The next router advertisement is accepted, too.
    host.run("ip -6 route del default");
    wait_for_default_route();
    assert_eq!(host.sysctl("net/ipv6/conf/br-web/accept_ra"), "0", "not from containers");
}

/// Returns a network on the bridge `br-web` with this subnet and gateway.
fn with_gateway(subnet: &str, gateway: &str) -> Conf {
    let web = Conf::bridge("web").version("1.1.0").with("isGateway", true);
    web.range_set(json!([{ "subnet": subnet, "gateway": gateway }]))
}

#[test]
fn a_subnet_that_overlaps_the_hosts_network_is_refused() {
    let cases = [
        ("198.51.100.0/24", "198.51.100.254", "198.51.100.1/24"),
        ("198.51.100.0/25", "198.51.100.100", "198.51.100.1/24"),
        ("198.51.100.192/26", "198.51.100.193", "default gateway 198.51.100.200"),
        ("198.51.100.0/24", "198.51.100.2", "198.51.100.1/24"),
        ("2001:db8:51::/64", "2001:db8:51::ffff", "2001:db8:51::1/64"),
    ];
    for (subnet, gateway, overlaps_with) in cases {
        for bridge_exists in [false, true] {
            let host = Host::new();
            let outside = host.outside();
            outside.run("ip addr add 198.51.100.200/24 dev eth0");
            host.run("ip route add default via 198.51.100.200 metric 50");
            if bridge_exists {
                host.prepare_network(&Conf::bridge("web").subnet(V4));
            }
            let (conf, one) = (with_gateway(subnet, gateway), host.sandbox("one"));
            let before = host.snapshot();
            let words = ["br-web", "eth0", overlaps_with, "another subnet"];
            host.status(&conf).fails_with(50, &words);
            host.add(&conf, &one).fails_with(7, &words);
            // A failed ADD keeps the bridge, because other endpoints may use it, and host-local's last address.
            let shared = [
                "file /var/lib/cni",
                "host firewall bridge",
                "host link br-web",
                "host sysctl net/ipv4/conf/br-web",
                "host sysctl net/ipv6/conf/br-web",
            ];
            let shared = if bridge_exists { &shared[..2] } else { &shared };
            assert_eq!(before.without(shared).compare(&host.snapshot().without(shared)), Ok(()));
            host.assert_reaches(OUTSIDE[0]);
            host.assert_reaches("198.51.100.200");
        }
    }
}

/// In Kubernetes, nodes and pods may have parts of one large network.
#[test]
fn a_subnet_that_contains_the_hosts_smaller_network_is_accepted() {
    let host = Host::new();
    let outside = host.outside();
    outside.run("ip addr add 203.0.113.1/32 dev lo");
    let conf = with_gateway("198.51.0.0/16", "198.51.0.1").with("isDefaultGateway", true).with("ipMasq", true);
    host.status(&conf).succeeds_silently();
    let (one, result) = host.attach(&conf, "one");
    host.assert_reaches(OUTSIDE[0]);
    host.assert_reaches("203.0.113.1");
    host.assert_reaches(result.ip());
    one.assert_reaches(result.gateway(0));
    one.assert_reaches("203.0.113.1");
    host.status(&conf).succeeds_silently();
}
