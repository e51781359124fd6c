//! Traces to virtual addresses, and to names whose replicas are not all ready.

use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::{Connection, Outage, Shell};
use cnm_tests::{Host, Sandbox, eventually};
use serde_json::Value;

/// The virtual address of `api` in the network `shop`.
const VIP4: &str = "251.168.66.65:80";
const VIP6: &str = "[fd4f:d378:53ee::fba8:4241]:80";

/// A network with a client, and the replicas `one` and `two` of the service `api`.
struct Shop<'a> {
    shell: Shell<'a>,
    client: Sandbox,
    servers: Vec<NamedServer>,
}

impl<'a> Shop<'a> {
    fn new(host: &'a Host, options: &str) -> Self {
        let shell = Shell::new(host);
        shell.run(&format!(
            "cnm network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 {options} shop
             for name in one two client; do cnm sandbox create $name; done
             cnm connect shop one --alias api; cnm connect shop two --alias api; cnm connect shop client"
        ));
        let open = |name| host.open_sandbox(name, &format!("/run/netns/{name}"));
        let servers = ["one", "two"].map(|name| NamedServer::start(&open(name), 80, "server")).into();
        Self { shell, client: open("client"), servers }
    }

    fn connection(&self, to: &str) -> Connection<'_> {
        Connection::new(&self.client, &format!("client {to}"))
    }

    fn trace(&self, arguments: &str) -> Value {
        self.shell.trace(&format!("cnm trace {arguments}"))
    }

    /// Checks that the trace reaches the server, and that its steps or hints contain all `words`.
    #[track_caller]
    fn assert_reached(&self, arguments: &str, words: &[&str]) -> Value {
        let report = self.trace(arguments);
        let text = format!("{} {}", report["steps"], report["hints"]);
        assert!(report["verdict"] == "reached" && words.iter().all(|word| text.contains(word)), "{report}");
        report
    }

    /// Waits until the resolver has updated the client's rules, so that they have none of the replicas at `addresses`.
    fn wait_for_rules_without(&self, addresses: &[&str]) {
        eventually("the rules are updated", || match self.client.run("nft list table inet cnm-services") {
            rules if addresses.iter().any(|address| rules.contains(address)) => Err(rules),
            _ => Ok(()),
        });
    }
}

#[test]
fn a_virtual_address_is_followed_to_a_replica() {
    let host = Host::new();
    let shop = Shop::new(&host, "");
    let words =
        ["virtual address of the service api in the network shop", "load-balanced to the replica", "delivered to"];
    for to in ["api.vip.internal:80", "api.shop.vip.internal:80/udp", "vip.api", "vip.api:80 -6", VIP4, VIP6] {
        let report = shop.assert_reached(&format!("client {to}"), &words);
        assert_eq!(report["hints"][0], Value::Null, "{report}");
    }

    shop.shell.run("cnm drain two");
    shop.assert_reached("one vip.api:80", &["the replica one at 10.80.0.2:80", "no new connections: two (drained)"]);
}

#[test]
fn an_alias_is_followed_to_its_virtual_address() {
    let host = Host::new();
    let shop = Shop::new(&host, "-o endpoint_mode=vip");
    let report = shop.assert_reached("client api:80", &["resolves api to 251.168.66.65", "load-balanced"]);
    assert_eq!(report["hints"][0], Value::Null, "{report}");
}

#[test]
fn a_replica_that_does_not_listen_is_found_whichever_the_probe_gets() {
    let host = Host::new();
    let mut shop = Shop::new(&host, "");
    shop.servers.pop();
    let words = ["no server listens on port 80/tcp in two", "the service api", "run `cnm drain two`"];
    // The probe's random port chooses the replica.
    for _ in 0..6 {
        let report = shop.trace("client vip.api:80");
        Outage::default().cause("server", &words).assert_named_in(&report);
        assert_eq!(report["cause"]["rule"], Value::Null, "{report}");
    }
    Outage::default().cause("server", &["port 81/tcp"]).assert_named_in(&shop.trace("client vip.api:81"));

    shop.shell.run("cnm drain two");
    shop.wait_for_rules_without(&["10.80.0.3", "fd00:80::3"]);
    shop.connection(VIP4).assert_works(&shop.shell);
}

#[test]
fn replicas_that_are_not_ready_are_named() {
    let host = Host::new();
    let mut shop = Shop::new(&host, "");
    shop.shell.run("cnm drain one");
    for name in ["api", "api.shop", "vip.api"] {
        shop.assert_reached(
            &format!("client {name}:80"),
            &["replicas of api that get no new connections: one (drained)"],
        );
    }
    for name in ["tasks.api", "one"] {
        assert!(!shop.trace(&format!("client {name}:80")).to_string().contains("drained"), "{name}");
    }

    shop.shell.run("cnm drain two");
    for name in ["api", "vip.api"] {
        shop.assert_reached(&format!("client {name}:80"), &["no replica of api is ready", "`cnm drain --undo one`"]);
    }
    shop.servers.clear();
    Outage::default().cause("server", &["drained but still used"]).assert_traced(&shop.shell, &shop.connection(VIP4));
}

#[test]
fn a_service_without_a_replica_is_named() {
    let host = Host::new();
    let shop = Shop::new(&host, "--internal");
    shop.assert_reached("client vip.api:80", &[]);
    shop.shell.run("cnm disconnect shop one; cnm disconnect shop two");
    shop.wait_for_rules_without(&["dnat"]);

    let words = ["the service api", "has no replica", "start a container with the alias api in the network shop"];
    for to in [VIP4, VIP6, "251.168.66.65:80/udp"] {
        Outage::default().cause("server", &words).assert_traced(&shop.shell, &shop.connection(to));
    }
    Outage::default().cause("server", &words).assert_named_in(&shop.trace("client vip.api:80"));
    shop.shell.run("cnm connect shop one");
    Outage::default().cause("server", &words).assert_named_in(&shop.trace("one vip.api:80"));
    Outage::default().cause("server", &words).assert_named_in(&shop.trace("one api.vip.internal:80"));

    shop.shell.run("cnm connect shop two --alias api");
    shop.connection(VIP4).assert_works(&shop.shell);
}

#[test]
fn a_client_without_the_rule_learns_how_to_connect() {
    let host = Host::new();
    let shop = Shop::new(&host, "");
    for to in [VIP4, VIP6] {
        let outage =
            Outage::default().cause("routing", &["client has never resolved it", "connect to api.vip.internal:80"]);
        outage.assert_traced(&shop.shell, &shop.connection(to));
    }
    for to in [VIP4, "vip.api:80", "api.vip.internal:80"] {
        let outage =
            Outage::default().cause("routing", &["the service api", "not on the host", "connect to 10.80.0.2:80"]);
        outage.assert_named_in(&shop.trace(&format!("host {to}")));
    }

    shop.shell.run("cnm network create --internal front; cnm connect front client; cnm disconnect shop client");
    Outage::default()
        .cause("routing", &["client is in the network front"])
        .assert_traced(&shop.shell, &shop.connection(VIP4));
    let report = shop.trace("client vip.api:80");
    Outage::default().cause("name", &["the service api in the network shop"]).assert_named_in(&report);
    let without_replica = shop.trace("client api.vip.internal:80");
    Outage::default().cause("name", &["client is not in the network shop"]).assert_named_in(&without_replica);
    assert_eq!(without_replica["cause"]["advice"], report["cause"]["advice"]);
    shop.shell.run(report["cause"]["advice"].as_str().expect("a remedy"));
    shop.assert_reached("client vip.api:80", &[]);
    shop.assert_reached("client api.vip.internal:80", &[]);
}

#[test]
fn a_repair_is_advised_for_a_deleted_rule_or_route() {
    let host = Host::new();
    let shop = Shop::new(&host, "--internal");
    shop.assert_reached("client vip.api:80", &[]);
    for (damage, kind, words) in [
        ("nft flush chain inet cnm-services service-251.168.66.65", "firewall", "client has lost the rule"),
        ("nft delete table inet cnm-services", "firewall", "client has lost the rule"),
        ("ip route flush table all 251.168.66.65", "routing", "client has lost the route"),
    ] {
        shop.client.run(damage);
        Outage::default().cause(kind, &[words, "cnm repair shop"]).assert_traced(&shop.shell, &shop.connection(VIP4));
        shop.shell.run("cnm repair shop");
        shop.connection(VIP4).assert_works(&shop.shell);
    }

    shop.client.run("iptables -A OUTPUT -p tcp --dport 80 -j DROP");
    Outage::default().cause("firewall", &["-A OUTPUT"]).assert_traced(&shop.shell, &shop.connection(VIP4));
}
