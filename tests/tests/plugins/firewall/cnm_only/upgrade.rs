//! Upgrade and downgrade: cnm's plugin and the reference plugin can take over each other's containers.

use cnm_tests::{Conf, Host, Plugins, Sandbox};
use serde_json::{Value, json};

use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS};

fn previous(sandbox: &Sandbox, last: u8) -> Value {
    json!({ "cniVersion": "1.0.0",
        "interfaces": [{ "name": "br-web" }, { "name": "veth1a2b3c4d" }, { "name": "eth0", "sandbox": sandbox.path() }],
        "ips": [{ "address": format!("10.11.0.{last}/24"), "interface": 2 },
                { "address": format!("fd00:11::{last}/64"), "interface": 2 }] })
}

#[track_caller]
fn call(host: &Host, plugins: &Plugins, verb: &str, conf: &Conf, sandbox: &Sandbox) {
    host.call(verb, conf, sandbox).with_plugins(plugins).run().succeeds();
}

#[track_caller]
fn assert_not_mentioned(host: &Host, texts: &[&str], why: &str) {
    for text in texts {
        assert_eq!(host.ruleset().mentions(text), Vec::<String>::new(), "{why}");
    }
}

#[test]
fn cnm_checks_and_removes_rules_of_the_reference_plugin() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for legacy in [false, true] {
        for backend in ["", "iptables", "nftables"] {
            let host = Host::new();
            if legacy {
                host.use_legacy_iptables();
            }
            let conf = Conf::new("firewall", "web").with("ingressPolicy", "same-bridge");
            // The reference plugin ignores an unknown backend.
            let conf = conf.with("backend", backend);
            let (one, two) = (host.sandbox("one"), host.sandbox("two"));
            let (first, second) =
                (conf.clone().prev_result(&previous(&one, 2)), conf.clone().prev_result(&previous(&two, 3)));
            call(&host, &reference, "ADD", &first, &one);
            call(&host, &reference, "ADD", &second, &two);
            // After an upgrade CHECK must not fail for existing containers, and it must not change anything.
            let before = host.snapshot();
            call(&host, &ours, "CHECK", &first, &one);
            host.assert_unchanged(&before);
            call(&host, &ours, "DEL", &first, &one);
            assert_not_mentioned(&host, &["10.11.0.2", "fd00:11::2"], backend);
            assert_ne!(
                host.ruleset().mentions("10.11.0.3"),
                Vec::<String>::new(),
                "the other container keeps its rules"
            );
            assert_ne!(host.ruleset().mentions("br-web"), Vec::<String>::new(), "the policy is still needed");
            call(&host, &reference, "CHECK", &second, &two);
            host.run("iptables -D CNI-FORWARD -s 10.11.0.3/32 -j ACCEPT");
            host.call("CHECK", &second, &two).run().fails().assert_contains(&["is missing"]);
            call(&host, &ours, "DEL", &second, &two);
            assert_not_mentioned(&host, &["10.11.0", "fd00:11:", "br-web"], backend);
        }
    }
}

/// With iptables, cnm writes the reference plugin's rules, plus an owner comment and rules for published ports. The
/// reference plugin leaves these additions, and cnm's next GC deletes them.
#[test]
fn the_reference_plugin_checks_and_removes_cnms_iptables_rules() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    let host = Host::new();
    host.run(IPTABLES_DROPS);
    host.run(IP6TABLES_DROPS);
    let conf = Conf::new("firewall", "web").with("backend", "iptables").with("ingressPolicy", "same-bridge");
    let one = host.sandbox("one");
    let attached = conf.clone().prev_result(&previous(&one, 2));
    call(&host, &ours, "ADD", &attached, &one);
    call(&host, &reference, "CHECK", &attached, &one);
    call(&host, &reference, "DEL", &attached, &one);
    let left = host.ruleset().iptables;
    let additional = |line: &String| line.contains("-A CNM-");
    assert!(left.iter().all(|line| !line.contains("10.11.0.2") || additional(line)), "{left:?}");
    host.gc(&conf.version("1.1.0")).succeeds_silently();
    assert_not_mentioned(&host, &["10.11.0.2", "fd00:11::2", "br-web"], "after GC");
}

/// Returns the iptables rules by chain, without the rules that only cnm has. The shared rules have the comment that
/// newer reference plugins write; Debian has 1.1.1.
fn chains(host: &Host) -> Vec<String> {
    let mut lines: Vec<String> = host.ruleset().iptables;
    lines.retain(|line| !line.contains("CNM-"));
    lines.iter_mut().for_each(|line| *line = line.replace("same-bridge|isolated", "same-bridge"));
    // Sort by family and chain, but keep the order in each chain.
    lines.sort_by_key(|line| line.split(' ').take(3).map(str::to_owned).collect::<Vec<_>>());
    lines
}

#[test]
fn the_order_of_iptables_rules_matches_the_reference_plugin() {
    for (policy, admin) in [("open", ""), ("same-bridge", "MINE")] {
        let made = [Plugins::under_test(), Plugins::reference()].map(|plugins| {
            let host = Host::new();
            host.run(IPTABLES_DROPS);
            let conf = Conf::new("firewall", "web").with("backend", "iptables").with("ingressPolicy", policy);
            let conf = conf.with("iptablesAdminChainName", admin);
            let other = conf.clone().with("name", "db");
            let (one, two) = (host.sandbox("one"), host.sandbox("two"));
            call(&host, &plugins, "ADD", &conf.clone().prev_result(&previous(&one, 2)), &one);
            call(&host, &plugins, "ADD", &conf.clone().prev_result(&previous(&two, 3)), &two);
            let both = chains(&host);
            let three = host.sandbox("three");
            let mut db = previous(&three, 9);
            db["interfaces"][0]["name"] = json!("br-db");
            call(&host, &plugins, "ADD", &other.clone().prev_result(&db), &three);
            let all = chains(&host);
            call(&host, &plugins, "DEL", &conf.prev_result(&previous(&one, 2)), &one);
            (both, all, chains(&host))
        });
        let [ours, reference] = made;
        assert_eq!(ours.0, reference.0, "{policy}: two attachments");
        assert_eq!(ours.1, reference.1, "{policy}: another network");
        assert_eq!(ours.2, reference.2, "{policy}: after one DEL");
        assert!(ours.1.len() > 12, "{:?}", ours.1);
    }
}

#[test]
fn cnm_uses_the_chains_of_the_reference_plugin() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    let host = Host::new();
    host.run(IPTABLES_DROPS);
    let conf = Conf::new("firewall", "web").with("backend", "iptables").with("ingressPolicy", "same-bridge");
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let (first, second) = (conf.clone().prev_result(&previous(&one, 2)), conf.clone().prev_result(&previous(&two, 3)));
    call(&host, &reference, "ADD", &first, &one);
    let before = host.ruleset().iptables;
    call(&host, &ours, "ADD", &second, &two);
    let added: Vec<String> = host.ruleset().iptables.into_iter().filter(|line| !before.contains(line)).collect();
    assert!(
        added.iter().all(|line| line.contains("10.11.0.3") || line.contains("fd00:11::3") || line.contains("CNM-")),
        "{added:?}"
    );
    call(&host, &ours, "DEL", &second, &two);
    assert_eq!(host.ruleset().iptables, before);
    call(&host, &reference, "CHECK", &first, &one);
}
