//! Which address is assigned next.

use cnm_tests::Host;
use serde_json::json;

use crate::host_local::{add, call, pool};

#[test]
fn addresses_are_assigned_in_order() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24");
    for n in 2..6 {
        let result = add(&host, &conf, &format!("c{n}"));
        assert_eq!(result["ips"][0]["address"], format!("10.1.2.{n}/24"));
        assert_eq!(result["ips"][0]["gateway"], "10.1.2.1");
    }
    call(&host, "DEL", &conf, "c3").succeeds_silently();
    assert_eq!(add(&host, &conf, "c6").ip().to_string(), "10.1.2.6", "a released address is not assigned at once");
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.2", "10.1.2.4", "10.1.2.5", "10.1.2.6"]);
}

#[test]
fn a_subnet_outside_of_ranges_is_accepted() {
    let host = Host::new();
    let conf = pool().ipam("subnet", "10.1.2.0/24").ipam("rangeStart", "10.1.2.10").ipam("gateway", "10.1.2.254");
    let result = add(&host, &conf, "a");
    assert_eq!(result["ips"], json!([{ "address": "10.1.2.10/24", "gateway": "10.1.2.254" }]));
}

#[test]
fn a_range_starts_again_at_its_beginning_and_skips_the_gateway() {
    let host = Host::new();
    let set = json!([{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.2.10", "rangeEnd": "10.1.2.13", "gateway": "10.1.2.11" }]);
    let conf = pool().range_set(set);
    let all: Vec<_> = ["a", "b", "c"].iter().map(|name| add(&host, &conf, name).ip().to_string()).collect();
    assert_eq!(all, ["10.1.2.10", "10.1.2.12", "10.1.2.13"]);
    call(&host, "ADD", &conf, "d")
        .fails()
        .assert_contains(&["no IP addresses available in range set: 10.1.2.10-10.1.2.13"]);
    call(&host, "DEL", &conf, "a").succeeds_silently();
    assert_eq!(add(&host, &conf, "d").ip().to_string(), "10.1.2.10");
}

#[test]
fn each_range_set_gives_one_address() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24").subnet("fd00:1:2::/64").subnet("10.9.0.0/16");
    let result = add(&host, &conf, "a");
    let addresses: Vec<_> = result.addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.1.2.2/24", "fd00:1:2::2/64", "10.9.0.2/16"]);
    call(&host, "DEL", &conf, "a").succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

#[test]
fn a_range_set_continues_with_its_next_range() {
    let host = Host::new();
    let set = json!([{ "subnet": "10.1.2.0/30" }, { "subnet": "10.7.7.0/29" }]);
    let conf = pool().range_set(set);
    let all: Vec<_> = ["a", "b", "c"].iter().map(|name| add(&host, &conf, name).addresses()[0].to_string()).collect();
    assert_eq!(all, ["10.1.2.2/30", "10.7.7.2/29", "10.7.7.3/29"]);
}

#[test]
fn subnets_can_be_large() {
    let host = Host::new();
    let conf = pool().subnet("10.0.0.0/8").subnet("1100:200::/24");
    let result = add(&host, &conf, "a");
    let addresses: Vec<_> = result.addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.0.0.2/8", "1100:200::2/24"]);
}

#[test]
fn the_smallest_subnets_have_one_free_address() {
    let host = Host::new();
    for (subnet, first) in [("10.1.2.0/30", "10.1.2.2/30"), ("fd00::/126", "fd00::2/126")] {
        let conf = pool().subnet(subnet);
        assert_eq!(
            add(&host, &conf, subnet.split('/').next().expect("x").replace(':', "-").as_str()).addresses()[0]
                .to_string(),
            first
        );
    }
    for subnet in ["10.1.2.0/31", "10.1.2.2/32", "fd00::/127", "fd00::1/128"] {
        call(&host, "ADD", &pool().subnet(subnet), "x").fails().assert_contains(&["too small to allocate from"]);
    }
}

#[test]
fn the_result_has_the_routes_and_dns_of_the_configuration() {
    let host = Host::new();
    host.write_file("/etc/cni/resolv.conf", "# a comment\nnameserver 192.0.2.53\nnameserver 2001:db8::53\ndomain d.example\nsearch a.example b.example\noptions ndots:2 edns0\n");
    let routes = json!([{ "dst": "0.0.0.0/0" }, { "dst": "192.0.2.0/24", "gw": "10.1.2.7" }]);
    let conf = pool().subnet("10.1.2.0/24").ipam("routes", routes.clone()).ipam("resolvConf", "/etc/cni/resolv.conf");
    let result = add(&host, &conf, "a");
    assert_eq!(result["routes"], routes);
    let dns = json!({ "nameservers": ["192.0.2.53", "2001:db8::53"], "domain": "d.example", "search": ["a.example", "b.example"], "options": ["ndots:2", "edns0"] });
    assert_eq!(result["dns"], dns);
    assert!(result["interfaces"].is_null());
}

#[test]
fn invalid_ranges_are_refused() {
    let host = Host::new();
    for (set, words) in [
        (json!([{ "subnet": "10.1.2.7/24" }]), "Network has host bits set"),
        (json!([{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.3.1" }]), "10.1.3.1 not in network"),
        (json!([{ "subnet": "10.1.2.0/24", "rangeEnd": "10.1.1.1" }]), "10.1.1.1 not in network"),
        (json!([{ "subnet": "10.1.2.0/24" }, { "subnet": "fd00::/64" }]), "mixed address families"),
        (json!([{ "subnet": "10.1.0.0/16" }, { "subnet": "10.1.2.0/24" }]), "overlap"),
        (json!([]), "empty range set"),
    ] {
        let conf = pool().range_set(set);
        call(&host, "ADD", &conf, "a").fails().assert_contains(&[words]);
    }
    let twice = pool().subnet("10.1.0.0/16").subnet("10.1.2.0/24");
    call(&host, "ADD", &twice, "a").fails().assert_contains(&["overlap"]);
    call(&host, "ADD", &pool(), "a").fails().assert_contains(&["no IP ranges specified"]);
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

#[test]
fn sixteen_parallel_adds_get_different_addresses() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24").subnet("fd00::/64");
    let start = |verb: &str, n: usize| {
        let call = host.call_plugin("host-local", verb).conf(&conf).container(&format!("c{n}"));
        call.ifname("eth0").netns("/run/netns/none").start()
    };
    let calls: Vec<_> = (0..16).map(|n| start("ADD", n)).collect();
    let all: std::collections::BTreeSet<_> =
        calls.into_iter().flat_map(|call| call.finish().result().addresses()).collect();
    assert_eq!(all.len(), 32);
    assert_eq!(host.reserved_addresses("pool").len(), 32);
    let calls: Vec<_> = (0..16).map(|n| start("DEL", n)).collect();
    for call in calls {
        call.finish().succeeds_silently();
    }
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}
