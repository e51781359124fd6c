//! DEL without prevResult and without a sandbox, and CHECK.

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::{Value, json};

use super::assert_no_rules;
use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network, addresses};

#[test]
fn del_without_prev_result_and_sandbox_removes_all_rules() {
    for backend in ["", "nftables", "iptables"] {
        for policy in ["open", "same-bridge", "isolated"] {
            let host = Host::new();
            host.run(IPTABLES_DROPS);
            host.run(IP6TABLES_DROPS);
            let network = Network::new("web", 11).with("backend", backend).with("ingressPolicy", policy);
            let (one, result) = network.attach(&host, "one");
            let name = one.name().to_owned();
            one.delete();
            for conf in [&network.firewall, &network.bridge] {
                let call = host.call_plugin(conf.kind(), "DEL").conf(conf).container(&name).ifname("eth0");
                call.run().succeeds_silently();
            }
            assert_no_rules(&host, &network, &addresses(&result));
        }
    }
}

/// Returns the result of another program's bridge plugin: its veth does not have the name that cnm would give it.
fn result_of_another_plugin(bridge: &str, address: &str, sandbox: &Sandbox) -> Value {
    json!({ "cniVersion": "1.0.0",
        "interfaces": [{ "name": bridge }, { "name": "veth1a2b3c4d" }, { "name": "eth0", "sandbox": sandbox.path() }],
        "ips": [{ "address": address, "interface": 2 }] })
}

#[test]
fn after_another_bridge_plugin_each_del_removes_its_own_rules() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        host.run(IPTABLES_DROPS);
        let conf = Conf::new("firewall", "web").with("backend", backend).with("ingressPolicy", "same-bridge");
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        host.add(&conf.clone().prev_result(&result_of_another_plugin("br-web", "10.11.0.2/24", &one)), &one).succeeds();
        host.add(&conf.clone().prev_result(&result_of_another_plugin("br-web", "10.11.0.3/24", &two)), &two).succeeds();
        host.del(&conf, &one).succeeds_silently();
        let rules = host.ruleset();
        assert_eq!(rules.mentions("10.11.0.2"), Vec::<String>::new(), "{backend}");
        assert_ne!(rules.mentions("10.11.0.3"), Vec::<String>::new(), "{backend}");
        let policy = |host: &Host| {
            let lines = host.ruleset().iptables;
            let in_iptables = lines.iter().any(|line| line.contains("-i br-web") && line.contains("STAGE"));
            in_iptables || !host.ruleset().mentions("ingress-same-bridge-br-web").is_empty()
        };
        assert!(policy(&host), "{backend}: there is still an endpoint");
        host.check(&conf.clone().prev_result(&result_of_another_plugin("br-web", "10.11.0.3/24", &two)), &two)
            .succeeds_silently();
        host.del(&conf, &two).succeeds_silently();
        assert!(!policy(&host), "{backend}: there is no endpoint");
        let rules = host.ruleset();
        for trace in ["10.11.0", "br-web", "net: web"] {
            assert_eq!(rules.mentions(trace), Vec::<String>::new(), "{backend}");
        }
    }
}

/// A runtime may call DEL for a deleted container after its address was assigned to another.
#[test]
fn a_late_del_keeps_the_rules_of_the_addresss_new_owner() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        host.run(IPTABLES_DROPS);
        let conf = Conf::new("firewall", "web").with("backend", backend);
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let (first, second) = (
            result_of_another_plugin("br-web", "10.11.0.2/24", &one),
            result_of_another_plugin("br-web", "10.11.0.2/24", &two),
        );
        host.add(&conf.clone().prev_result(&first), &one).succeeds();
        host.add(&conf.clone().prev_result(&second), &two).succeeds();
        host.del(&conf.clone().prev_result(&first), &one).succeeds_silently();
        host.check(&conf.clone().prev_result(&second), &two).succeeds_silently();
        host.del(&conf.clone().prev_result(&second), &two).succeeds_silently();
        assert_eq!(host.ruleset().mentions("10.11.0.2"), Vec::<String>::new(), "{backend}");
    }
}

#[test]
fn check_names_missing_rules_and_changes_nothing() {
    for (backend, damage, words) in [
        ("nftables", "nft delete table inet cnm", "chain firewall-forward of table inet cnm is missing"),
        ("iptables", "iptables -F CNI-FORWARD", "iptables rule -A CNI-FORWARD"),
        ("iptables", "iptables -F FORWARD", "iptables rule -A FORWARD"),
    ] {
        let host = Host::new();
        host.run(IPTABLES_DROPS);
        let network = Network::new("web", 11).with("backend", backend);
        let (one, result) = network.attach(&host, "one");
        let conf = network.firewall.clone().prev_result(&result);
        host.check(&conf, &one).succeeds_silently();
        host.run(damage);
        let before = host.snapshot();
        host.check(&conf, &one).fails().assert_contains(&[words]);
        host.assert_unchanged(&before);
        network.del(&host, &one, &result);
    }
}
