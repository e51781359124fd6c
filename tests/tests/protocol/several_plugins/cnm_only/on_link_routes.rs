//! Routes whose `gw` is 0.0.0.0 or ::, which asks for a route without a gateway.

use cnm_tests::{Conf, Host, Lan};
use serde_json::json;

use super::assert_intact;

fn network(kind: &str) -> Conf {
    let routes = json!([
        {"dst": "239.0.0.0/8", "gw": "0.0.0.0"},
        {"dst": "0.0.0.0/0", "gw": "0.0.0.0"},
        {"dst": "fd99::/64", "gw": "::"},
        {"dst": "::/0", "gw": "::"},
    ]);
    Conf::new(kind, "lan").subnet("10.7.0.0/24").subnet("fd00:7::/64").ipam("routes", routes)
}

#[test]
fn the_routes_pass_check_and_are_restored() {
    for conf in [
        network("bridge").with("isDefaultGateway", true),
        network("macvlan").with("master", "eth0"),
        network("ptp"),
        network("host-device").with("device", "eth0"),
        network("tap"),
    ] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (one, result) = host.attach(&conf, "one");
        assert_eq!(result["routes"][0]["gw"], "0.0.0.0");
        assert_intact(&host, &conf, &one, &result);

        let conf = conf.prev_result(&result);
        for (family, to) in [("-4", "239.0.0.0/8"), ("-4", "default"), ("-6", "fd99::/64"), ("-6", "default")] {
            assert!(one.run(&format!("ip {family} route show {to}")).starts_with(&format!("{to} dev eth0")), "{conf}");
            one.run(&format!("ip {family} route del {to}"));
            host.check(&conf, &one).fails().assert_contains(&["is missing"]);
            host.call("REPAIR", &conf, &one).run().succeeds_silently();
            host.check(&conf, &one).succeeds_silently();
        }
    }
}

#[test]
fn the_routes_pass_check_after_sbr_has_moved_them() {
    let conf = network("bridge").with("isGateway", true);
    let (host, one, attached) = Host::with_container(&conf);
    let sbr = Conf::new("sbr", "lan");
    let result = host.add_chained(&sbr, &one, &attached).succeeds();
    for conf in [conf, sbr] {
        assert_intact(&host, &conf, &one, &result);
    }
}

/// The user has named the route's gateway, as with any other `gw`.
#[test]
fn the_default_route_of_a_second_network_keeps_its_metric() {
    let (host, one, _) = Host::with_container(&Conf::bridge("web").subnet("10.8.0.0/24").with_nat());
    host.call("ADD", &network("bridge"), &one).ifname("net1").run().succeeds();
    assert_eq!(one.run("ip -4 route show default dev net1").trim(), "default");
}
