//! Published ports are reachable although the host drops forwarded packets. Other ports are not.

use cnm_tests::{Conf, EchoServer, Host, OUTSIDE, Sandbox, UPLINK};
use serde_json::{Value, json};

use super::assert_no_rules;
use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network, addresses};

/// Commands after which the host drops forwarded packets.
const IPTABLES_POLICY: &[&str] = &[IPTABLES_DROPS, IP6TABLES_DROPS];
const IPTABLES_RULES: &[&str] = &["iptables-nft -A FORWARD -j DROP", "ip6tables-nft -A FORWARD -j REJECT"];
const LEGACY_IPTABLES: &[&str] = &["iptables-legacy -P FORWARD DROP", "ip6tables-legacy -P FORWARD DROP"];
const NFTABLES: &[&str] = &[
    "nft add table inet mine",
    "nft add chain inet mine forward { type filter hook forward priority 10; policy drop; }",
];

/// Returns a configuration of `portmap`: the host's port 8080 leads to `echo`.
fn portmap(network: &Network, echo: &EchoServer) -> Conf {
    let mapping = |protocol| json!({ "hostPort": 8080, "containerPort": echo.port(), "protocol": protocol });
    Conf::new("portmap", network.bridge.name())
        .with("capabilities", json!({ "portMappings": true }))
        .with("runtimeConfig", json!({ "portMappings": [mapping("tcp"), mapping("udp")] }))
}

/// Creates a host that drops forwarded packets, and a machine outside with routes to the containers.
fn host_and_outside(drops: &[&str]) -> (Host, Sandbox) {
    let host = Host::new();
    let outside = host.outside();
    for (family, subnet, via) in [("-4", "10.11.0.0/24", UPLINK[0]), ("-6", "fd00:11::/64", UPLINK[1])] {
        outside.run(&format!("ip {family} route add {subnet} via {via}"));
    }
    host.allow_accept_rules(&["inet mine"]);
    drops.iter().for_each(|line| drop(host.run(line)));
    (host, outside)
}

/// Runs ADD of bridge, portmap and firewall, like nerdctl.
#[track_caller]
fn publish(host: &Host, network: &Network, sandbox: &Sandbox, echo: &EchoServer) -> Value {
    let result = host.add(&network.bridge, sandbox).succeeds();
    host.add(&portmap(network, echo).prev_result(&result), sandbox).succeeds();
    host.add(&network.firewall.clone().prev_result(&result), sandbox).succeeds();
    // The first IPv6 packets are lost until the host's addresses are no longer tentative.
    OUTSIDE.iter().for_each(|to| sandbox.assert_reaches(to));
    result
}

#[track_caller]
fn unpublish(host: &Host, network: &Network, sandbox: &Sandbox, echo: &EchoServer, result: &Value) {
    for conf in [&network.firewall, &portmap(network, echo), &network.bridge] {
        host.del(&conf.clone().prev_result(result), sandbox).succeeds_silently();
    }
}

/// Checks, for a host that drops packets by the commands `drops`, that only the published port is reachable.
fn assert_only_published_port_reachable(drops: &[&str], backends: &[&str]) {
    for backend in backends {
        let (host, outside) = host_and_outside(drops);
        let network = Network::new("web", 11).with("backend", *backend);
        let one = host.sandbox("one");
        let (echo, other) = (one.echo(), one.echo());
        let result = publish(&host, &network, &one, &echo);
        for (family, address) in addresses(&result).iter().enumerate() {
            let why = format!("{backend:?}, {address}");
            let client = Some(OUTSIDE[family].parse().expect("an address"));
            assert_eq!(outside.query_tcp((UPLINK[family], 8080)), client, "{why}");
            assert_eq!(outside.query_udp((UPLINK[family], 8080)), client, "{why}");
            // Other ports are not reachable, neither at the host's address nor at the container's.
            assert_eq!(outside.query_tcp((UPLINK[family], other.port())), None, "{why}");
            assert_eq!(outside.query_tcp((&**address, other.port())), None, "{why}");
            assert_eq!(outside.query_tcp((&**address, echo.port())), None, "{why}: not by the published port");
        }
        host.check(&network.firewall.clone().prev_result(&result), &one).succeeds_silently();
        unpublish(&host, &network, &one, &echo, &result);
        assert_no_rules(&host, &network, &addresses(&result));
        assert_eq!(host.ruleset().mentions("--ctstate DNAT"), Vec::<String>::new(), "{backend:?}");
    }
}

#[test]
fn published_ports_are_reachable_with_iptables_policy_drop() {
    assert_only_published_port_reachable(IPTABLES_POLICY, &["", "iptables"]);
}

#[test]
fn published_ports_are_reachable_with_iptables_drop_rules() {
    assert_only_published_port_reachable(IPTABLES_RULES, &["nftables", "iptables"]);
}

#[test]
fn published_ports_are_reachable_with_legacy_iptables_policy_drop() {
    assert_only_published_port_reachable(LEGACY_IPTABLES, &["nftables"]);
}

#[test]
fn published_ports_are_reachable_with_another_nftables_table_that_drops() {
    assert_only_published_port_reachable(NFTABLES, &["nftables"]);
}

/// A policy drops packets of other bridges that have a policy, too. The outside, the host and other bridges reach the
/// published port.
#[test]
fn a_policy_drops_packets_of_other_bridges_to_published_ports() {
    for backend in ["nftables", "iptables"] {
        for policy in ["same-bridge", "isolated"] {
            let (host, outside) = host_and_outside(IPTABLES_POLICY);
            let with = |name, number| Network::new(name, number).with("backend", backend);
            let web = with("web", 11).with("ingressPolicy", policy);
            let (db, free) = (with("db", 12).with("ingressPolicy", "same-bridge"), with("free", 13));
            let one = host.sandbox("one");
            let echo = one.echo();
            publish(&host, &web, &one, &echo);
            let (near, _) = web.attach(&host, "near");
            let (two, _) = db.attach(&host, "two");
            let (three, _) = free.attach(&host, "three");
            for sandbox in [&near, &two, &three] {
                OUTSIDE.iter().for_each(|to| sandbox.assert_reaches(to));
            }
            for server in UPLINK {
                let (target, why) = ((server, 8080), format!("{backend}, {policy}, {server}"));
                assert!(outside.query_tcp(target).is_some(), "{why}: the outside");
                assert!(host.query_tcp(target).is_some(), "{why}: the host");
                assert!(three.query_tcp(target).is_some(), "{why}: a bridge without a policy");
                assert_eq!(two.query_tcp(target), None, "{why}: another bridge with a policy");
                let neighbour = near.query_tcp(target);
                assert_eq!(neighbour.is_some(), policy == "same-bridge", "{why}: the same bridge: {neighbour:?}");
            }
        }
    }
}

#[test]
fn check_finds_missing_rules_for_published_ports() {
    let delete_iptables_rules =
        "iptables-nft -S | sed -n '/ctstate DNAT/s/^-A/-D/p' | while read line; do iptables-nft $line; done";
    let delete_nftables_rules = "nft -a list chain inet mine forward | sed -n '/status dnat/s/.*handle //p' | \
                  while read rule; do nft delete rule inet mine forward handle $rule; done";
    for (drops, backend, damage, words) in [
        (IPTABLES_POLICY, "nftables", delete_iptables_rules.to_owned(), "is missing or differs"),
        (
            IPTABLES_POLICY,
            "iptables",
            delete_iptables_rules.to_owned(),
            "accepts connections to 10.11.0.2/32, is missing or differs",
        ),
        (LEGACY_IPTABLES, "nftables", delete_iptables_rules.replace("-nft", "-legacy"), "is missing or differs"),
        (NFTABLES, "nftables", delete_nftables_rules.to_owned(), "the rules that accept it are missing"),
    ] {
        let (host, outside) = host_and_outside(drops);
        let network = Network::new("web", 11).with("backend", backend);
        let one = host.sandbox("one");
        let echo = one.echo();
        let result = publish(&host, &network, &one, &echo);
        assert!(outside.query_tcp((UPLINK[0], 8080)).is_some(), "{drops:?}, {backend}");
        host.write_file("/run/damage", damage);
        host.run("sh -e /run/damage");
        assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None, "{drops:?}, {backend}");
        host.check(&network.firewall.clone().prev_result(&result), &one).fails().assert_contains(&[words]);
        unpublish(&host, &network, &one, &echo, &result);
    }
}
