//! Behaviour that the reference plugin of Debian does not have.

mod crash;

use cnm_tests::{Conf, Host};

use crate::sbr::{call, container, sbr};

#[test]
fn check_and_repair_notice_a_missing_rule() {
    let host = Host::new();
    let (one, result) = container(&host);
    let conf = sbr().version("1.1.0");
    call(&host, "ADD", &conf, &one, &result).succeeds();
    call(&host, "CHECK", &conf, &one, &result).succeeds_silently();
    let routes = one.run("ip route show table 100");
    one.run("ip rule del from 10.7.0.2");
    call(&host, "CHECK", &conf, &one, &result).fails_with(100, &["routing rule for packets from 10.7.0.2"]);
    call(&host, "REPAIR", &conf, &one, &result).succeeds_silently();
    call(&host, "CHECK", &conf, &one, &result).succeeds_silently();
    assert_eq!(one.run("ip route show table 100"), routes);
}

#[test]
fn with_source_hints_the_main_table_keeps_the_subnet() {
    let host = Host::new();
    let (one, result) = container(&host);
    let conf = sbr().with("addSourceHints", true).with("gateways", serde_json::json!(["10.7.0.254"]));
    call(&host, "ADD", &conf, &one, &result).succeeds();
    let main = one.run("ip route show table main");
    assert!(main.contains("10.7.0.0/24 dev net1") && !main.contains("192.0.2.0/24"), "{main}");
    assert!(one.run("ip route get 10.7.0.9").contains("dev net1 src 10.7.0.2"));
    assert!(one.run("ip route show table 100").contains("default via 10.7.0.254"));
}

#[test]
fn del_succeeds_without_sandbox_and_result() {
    let host = Host::new();
    let (one, _) = container(&host);
    host.del(&sbr(), &one).succeeds_silently();
    host.call("DEL", &sbr(), &one).netns("").run().succeeds_silently();
}

#[test]
fn add_fails_without_an_address() {
    let host = Host::new();
    let (one, result) = host.attach(&Conf::bridge("web"), "one");
    host.add(&sbr(), &one).fails_with(7, &["must be called as chained plugin"]);
    host.add_chained(&sbr(), &one, &result).fails_with(7, &["No IP addresses supplied on interface: eth0"]);
}

#[test]
fn a_configured_table_gets_only_rules() {
    let host = Host::new();
    let (one, result) = container(&host);
    let all_but_rules = || host.snapshot().without(&["one rules"]);
    let before = all_but_rules();
    call(&host, "ADD", &sbr().with("table", 200), &one, &result).succeeds();
    assert!(one.run("ip rule show").contains("from 10.7.0.2 lookup 200"));
    assert_eq!(before.compare(&all_but_rules()), Ok(()));
}

#[test]
fn the_main_table_keeps_only_the_first_network_and_check_finds_moved_routes() {
    let host = Host::new();
    let first = Conf::bridge("first").subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with("isDefaultGateway", true);
    let (one, _) = host.attach(&first, "one");
    let routes = serde_json::json!([{ "dst": "0.0.0.0/0", "priority": 9 }, { "dst": "::/0", "gw": "fd00:7::9" }]);
    let second = Conf::new("ptp", "second").subnet("10.7.0.0/24").subnet("fd00:7::/64").ipam("routes", routes);
    let result = host.call("ADD", &second, &one).ifname("net1").run().succeeds();
    let conf = sbr().with("gateways", serde_json::json!(["fd00:7::1"]));
    call(&host, "ADD", &conf, &one, &result).succeeds();

    assert!(!one.run("ip -6 route show default").contains("net1"));
    let route = one.run("ip route get fibmatch 2001:db8::1 from fd00:7::2");
    assert!(route.contains("via fd00:7::1") && !route.contains("fd00:7::9"), "{route}");
    for conf in [second, conf] {
        call(&host, "CHECK", &conf, &one, &result).succeeds_silently();
    }
}

#[test]
fn sockets_that_are_bound_to_the_interface_use_its_table() {
    let host = Host::new();
    let (one, result) = container(&host);
    let conf = sbr().with("useOriginatingIf", true);
    for _ in 0..2 {
        call(&host, "ADD", &conf, &one, &result).succeeds();
    }

    assert_eq!(one.json("ip -j route get 198.51.100.1 oif net1")[0]["gateway"], "10.7.0.1");
    let rules = one.run("ip rule");
    let rules = Vec::from_iter(rules.lines().filter(|rule| rule.contains("lookup 100")));
    assert!(
        matches!(rules[..], [first, second] if first.contains("10.7.0.2") && second.contains("oif net1")),
        "{rules:?}"
    );
    call(&host, "CHECK", &conf, &one, &result).succeeds_silently();

    one.run("ip rule delete oif net1");
    assert!(call(&host, "CHECK", &conf, &one, &result).fails().msg.contains("bound to net1"));
    call(&host, "ADD", &conf, &one, &result).succeeds();
    one.run("ip link delete net1");
    call(&host, "DEL", &conf, &one, &result).succeeds_silently();
    assert!(!(one.run("ip rule") + &one.run("ip -6 rule")).contains("net1"));
}
