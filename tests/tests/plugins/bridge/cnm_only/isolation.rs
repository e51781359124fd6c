//! `internal` and `icc`: isolation of networks and containers as in Docker.

use cnm_tests::{Conf, Host, OUTSIDE};
use serde_json::json;

use super::assert_no_firewall_rules;
use crate::bridge::{V4, V6, dual_stack_network, nat_network};

#[test]
fn an_internal_network_cannot_reach_the_outside() {
    let host = Host::new();
    let outside = host.outside();
    let internal = nat_network().with("internal", true);
    let (one, first) = host.attach(&internal, "one");
    let (_two, second) = host.attach(&internal, "two");
    // The outside stays unreachable even with forwarding enabled and routes set by hand.
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host.set_sysctl("net/ipv6/conf/all/forwarding", "1");
    outside.run(&format!("ip route add {V4} via 198.51.100.1"));
    outside.run(&format!("ip route add {V6} via 2001:db8:51::1"));
    for (family, address) in OUTSIDE.into_iter().enumerate() {
        one.assert_reaches(second.addresses()[family].addr());
        let gateway = first.gateway(family);
        one.assert_reaches(gateway);
        one.run(&format!("ip route replace default via {gateway}"));
        one.assert_cannot_reach(address);
        outside.assert_cannot_reach(first.addresses()[family].addr());
    }
}

#[test]
fn an_internal_network_has_no_default_route_and_no_masquerading() {
    let host = Host::new();
    let internal = nat_network().with("internal", true);
    let (one, result) = host.attach(&internal, "one");
    assert!(!one.has_route("default", ""), "{:?}", one.routes());
    assert!(result["routes"].as_array().is_none_or(Vec::is_empty), "{result:?}");
    assert_eq!(host.ruleset().mentions("masquerade").len(), 0);
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "0");
}

/// The router is like a VPN client: it is also in an ordinary network, and masquerades.
#[test]
fn a_container_can_be_the_way_out_of_an_internal_network() {
    for filters_bridged_frames in ["0", "1"] {
        let host = Host::new();
        let _outside = host.outside();
        host.set_sysctl("net/bridge/bridge-nf-call-iptables", filters_bridged_frames);
        let routes = json!([{"dst": "0.0.0.0/0", "gw": "10.1.2.2"}, {"dst": "::/0", "gw": "fd00:1:2::2"},
            {"dst": "0.0.0.0/0", "gw": "192.0.2.1", "priority": 7}]);
        let internal = dual_stack_network().with("isGateway", true).with("internal", true).ipam("routes", routes);
        let (router, result) = host.attach(&internal, "router");
        assert!(result["routes"].as_array().is_none_or(Vec::is_empty), "no route leads to itself: {result:?}");
        let open = Conf::bridge("open").with_nat().subnet("10.9.9.0/24").subnet("fd00:9::/64");
        let _ = host.call("ADD", &open, &router).ifname("eth1").run().succeeds();
        router.set_sysctl("net/ipv4/ip_forward", "1");
        router.set_sysctl("net/ipv6/conf/all/forwarding", "1");
        router.run("nft add table inet vpn ; add chain inet vpn out { type nat hook postrouting priority 100 ; }");
        router.run("nft add rule inet vpn out oifname eth1 masquerade");

        let (one, result) = host.attach(&internal, "one");
        for (family, address) in OUTSIDE.into_iter().enumerate() {
            one.assert_reaches(address);
            one.run(&format!("ip route replace default via {}", result.gateway(family)));
            one.assert_cannot_reach(address);
        }
    }
}

#[test]
fn an_internal_network_is_separated_from_other_networks() {
    let host = Host::new();
    let (one, first) = host.attach(&nat_network().with("internal", true), "one");
    let other = Conf::bridge("other").with_nat().subnet("10.9.9.0/24").subnet("fd00:9::/64");
    let (two, second) = host.attach(&other, "two");
    for family in 0..2 {
        two.assert_cannot_reach(first.addresses()[family].addr());
        one.run(&format!("ip route replace default via {}", first.gateway(family)));
        one.assert_cannot_reach(second.addresses()[family].addr());
    }
}

#[test]
fn other_networks_of_the_host_are_reachable() {
    let host = Host::new();
    let (one, first) = host.attach(&nat_network(), "one");
    let other = Conf::bridge("other").with_nat().subnet("10.9.9.0/24").subnet("fd00:9::/64");
    let (two, second) = host.attach(&other, "two");
    for family in 0..2 {
        one.assert_reaches(second.addresses()[family].addr());
        two.assert_reaches(first.addresses()[family].addr());
    }
}

#[test]
fn without_icc_containers_reach_only_the_outside_and_the_gateway() {
    let host = Host::new();
    let _outside = host.outside();
    let closed = nat_network().with("icc", false);
    let (one, first) = host.attach(&closed, "one");
    let (two, second) = host.attach(&closed, "two");
    for (family, address) in OUTSIDE.into_iter().enumerate() {
        one.assert_reaches(first.gateway(family));
        one.assert_reaches(address);
        two.assert_reaches(address);
        let other = second.addresses()[family].addr();
        one.assert_cannot_reach(other);
        // The containers do not reach each other through the gateway, either.
        one.run(&format!("ip route add {other} via {}", first.gateway(family)));
        two.run(&format!("ip route add {} via {}", first.addresses()[family].addr(), second.gateway(family)));
        one.assert_cannot_reach(other);
    }
}

#[test]
fn an_internal_network_without_icc_reaches_only_the_gateway() {
    let host = Host::new();
    let _outside = host.outside();
    let closed = nat_network().with("icc", false).with("internal", true);
    let (one, first) = host.attach(&closed, "one");
    let (_two, second) = host.attach(&closed, "two");
    for (family, address) in OUTSIDE.into_iter().enumerate() {
        one.assert_reaches(first.gateway(family));
        one.assert_cannot_reach(second.addresses()[family].addr());
        one.assert_cannot_reach(address);
    }
}

#[test]
fn isolation_rules_are_deleted_with_the_last_endpoint() {
    for conf in [
        dual_stack_network().with("internal", true),
        dual_stack_network().with("icc", false),
        nat_network().with("icc", false),
    ] {
        let host = Host::new();
        host.prepare_network(&conf);
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let before = host.snapshot();
        host.add(&conf, &one).succeeds();
        host.add(&conf, &two).succeeds();
        host.del(&conf, &one).succeeds_silently();
        assert!(!host.ruleset().mentions("br-web").is_empty(), "one endpoint is still there");
        host.del(&conf, &two).succeeds_silently();
        assert_no_firewall_rules(&host);
        host.assert_unchanged(&before);
    }
}
