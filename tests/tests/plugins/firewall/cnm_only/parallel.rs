//! Parallel ADD and DEL.

use cnm_tests::{Host, OUTSIDE, Outcome, Sandbox};
use serde_json::Value;

use super::assert_no_rules;
use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network};

/// Runs ADD of bridge for all sandboxes in parallel, then ADD of firewall.
fn add_all(host: &Host, network: &Network, sandboxes: &[Sandbox]) -> Vec<Value> {
    let calls: Vec<_> = sandboxes.iter().map(|sandbox| host.call("ADD", &network.bridge, sandbox).start()).collect();
    let results: Vec<Value> = calls.into_iter().map(|call| call.finish().succeeds()).collect();
    let calls: Vec<_> = sandboxes
        .iter()
        .zip(&results)
        .map(|(sandbox, result)| host.call("ADD", &network.firewall.clone().prev_result(result), sandbox).start())
        .collect();
    calls.into_iter().for_each(|call| drop(call.finish().succeeds()));
    results
}

fn del_all(host: &Host, network: &Network, sandboxes: &[Sandbox]) {
    for conf in [&network.firewall, &network.bridge] {
        let calls: Vec<_> = sandboxes.iter().map(|sandbox| host.call("DEL", conf, sandbox).start()).collect();
        calls.into_iter().map(|call| call.finish()).for_each(|outcome: Outcome| outcome.succeeds_silently());
    }
}

#[test]
fn parallel_adds_and_dels_leave_nothing() {
    for backend in ["", "iptables"] {
        let host = Host::new();
        host.run(IPTABLES_DROPS);
        host.run(IP6TABLES_DROPS);
        let network = Network::new("web", 11).with("backend", backend).with("ingressPolicy", "same-bridge");
        let first = host.sandbox("first");
        network.add(&host, &first);
        network.del_without_prev_result(&host, &first);
        first.delete();
        let sandboxes = host.sandboxes(12);
        let before = host.snapshot();
        for _ in 0..2 {
            let results = add_all(&host, &network, &sandboxes);
            for (sandbox, result) in sandboxes.iter().zip(&results) {
                host.check(&network.firewall.clone().prev_result(result), sandbox).succeeds_silently();
            }
            let lines = host.ruleset().iptables;
            let jumps = lines.iter().filter(|line| line.contains("-A FORWARD ") && line.ends_with("-j CNI-FORWARD"));
            assert_eq!(jumps.count(), 2, "{backend}: one for IPv4 and one for IPv6: {lines:?}");
            del_all(&host, &network, &sandboxes);
        }
        host.assert_unchanged(&before);
        assert_no_rules(&host, &network, &["10.11.0.".into(), "fd00:11:".into()]);
    }
}

/// DEL of the last endpoint deletes the network's rules. A parallel ADD must still get its rules.
#[test]
fn del_of_the_last_endpoint_does_not_break_a_parallel_add() {
    for backend in ["", "iptables"] {
        let host = Host::new();
        let _outside = host.outside();
        host.run(IPTABLES_DROPS);
        let network = Network::new("web", 11).with("backend", backend).with("ingressPolicy", "same-bridge");
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let first = network.add(&host, &one);
        for _ in 0..6 {
            for (old, new) in [(&one, &two), (&two, &one)] {
                let result = host.add(&network.bridge, new).succeeds();
                let firewall_del = host.call("DEL", &network.firewall, old).start();
                let firewall_add = host.call("ADD", &network.firewall.clone().prev_result(&result), new).start();
                firewall_del.finish().succeeds_silently();
                let bridge_del = host.call("DEL", &network.bridge, old).start();
                firewall_add.finish().succeeds();
                bridge_del.finish().succeeds_silently();
                host.check(&network.firewall.clone().prev_result(&result), new).succeeds_silently();
                new.assert_reaches(OUTSIDE[0]);
            }
        }
        drop(first);
        network.del_without_prev_result(&host, &one);
        assert_no_rules(&host, &network, &["10.11.0.".into()]);
    }
}
