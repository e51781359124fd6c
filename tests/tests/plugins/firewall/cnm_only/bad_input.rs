//! Invalid input is refused with an error that names the key. No rule is created.

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

fn previous(interfaces: Value, index: usize) -> Value {
    json!({ "cniVersion": "1.0.0", "interfaces": interfaces, "ips": [{ "address": "10.1.2.3/24", "interface": index }] })
}

#[test]
fn invalid_values_are_refused() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let inside = json!({ "name": "eth0", "sandbox": sandbox.path() });
    let good = previous(json!([{ "name": "br0" }, inside]), 1);
    let conf = || Conf::new("firewall", "web");
    let cases: Vec<(Conf, u64, Vec<&str>)> = vec![
        (conf().with("backend", "ebtables").prev_result(&good), 7, vec!["backend: unknown backend \"ebtables\""]),
        (conf().with("backend", 3).prev_result(&good), 6, vec!["backend"]),
        (
            conf().with("ingressPolicy", "none").prev_result(&good),
            7,
            vec!["ingressPolicy", "unknown ingress policy: \"none\""],
        ),
        (conf().with("ingressPolicy", true).prev_result(&good), 6, vec!["ingressPolicy"]),
        (conf().with("iptablesAdminChainName", "A B").prev_result(&good), 7, vec!["iptablesAdminChainName", "A B"]),
        (
            conf().prev_result(&previous(json!([{ "name": "br0" }, inside]), 2)),
            7,
            vec!["prevResult.ips[0].interface", "2"],
        ),
        (conf().prev_result(&previous(json!([]), 0)), 7, vec!["prevResult.ips[0].interface"]),
        (
            conf().with("ingressPolicy", "isolated").prev_result(&previous(json!([inside]), 0)),
            7,
            vec![
                "interface needs to be set for ingress policy \"isolated\"",
                "no earlier plugin has reported a host interface in prevResult.interfaces",
            ],
        ),
        (
            conf()
                .with("backend", "iptables")
                .with("ingressPolicy", "same-bridge")
                .prev_result(&previous(json!([{ "name": "br0 -j ACCEPT" }, inside]), 1)),
            7,
            vec!["no earlier plugin has reported a host interface in prevResult.interfaces"],
        ),
    ];
    let before = host.snapshot();
    for (conf, code, words) in cases {
        host.add(&conf, &sandbox).fails_with(code, &words);
        host.assert_unchanged(&before);
        // DEL works with a configuration that ADD refuses.
        host.del(&conf, &sandbox).succeeds_silently();
    }
}

#[test]
fn the_backend_firewalld_needs_a_running_firewalld() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let good = previous(json!([{ "name": "br0" }, { "name": "eth0", "sandbox": sandbox.path() }]), 1);
    let conf = Conf::new("firewall", "web").with("backend", "firewalld").prev_result(&good);
    let call = |verb: &str| {
        host.call(verb, &conf, &sandbox).env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/run/no-such-socket").run()
    };
    call("ADD").fails().assert_contains(&["firewalld", "D-Bus"]);
    call("DEL").succeeds_silently();
    assert_eq!(host.ruleset().mentions("net: web"), Vec::<String>::new());
}
