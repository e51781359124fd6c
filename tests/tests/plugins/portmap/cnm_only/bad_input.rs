//! Invalid input is refused with an error that names the key. No rule is created.

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::{Value, json};

use crate::portmap::{mapping, network, portmap, strict};

/// Returns the result of a bridge plugin.
fn previous(sandbox: &Sandbox) -> Value {
    json!({ "cniVersion": "1.0.0",
        "interfaces": [{ "name": "br-web" }, { "name": "veth1" }, { "name": "eth0", "sandbox": sandbox.path() }],
        "ips": [{ "address": "10.1.2.3/24", "interface": 2 }] })
}

/// Returns a configuration with two ports, the second with another value of `key`.
fn with(key: &str, value: Value) -> Conf {
    let mut one = mapping(8080, 80, "tcp");
    one[key] = value;
    strict(portmap(&network("web", 2), &[mapping(7070, 70, "tcp"), one]))
}

#[test]
fn invalid_values_are_refused() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let before = host.snapshot();
    let plain = || with("protocol", "tcp".into());
    let path = |key: &str| format!("runtimeConfig.portMappings[1].{key}");
    let cases: Vec<(Conf, u64, Vec<String>)> = vec![
        (with("hostPort", json!(0)), 7, vec![path("hostPort"), "Invalid host port number: 0".into()]),
        (with("hostPort", json!(70000)), 7, vec![path("hostPort"), "70000".into()]),
        (with("hostPort", json!(7070)), 7, vec![path("hostPort"), "7070/tcp".into()]),
        (with("containerPort", json!(-1)), 7, vec![path("containerPort"), "Invalid container port number: -1".into()]),
        (with("hostPort", json!("80")), 6, vec![path("hostPort")]),
        (with("protocol", "icmp".into()), 7, vec![path("protocol"), "icmp".into()]),
        (with("hostIP", "nowhere".into()), 7, vec![path("hostIP"), "nowhere".into()]),
        (with("hostIP", "2001:db8::1".into()), 7, vec![path("hostIP"), "2001:db8::1".into()]),
        (plain().with("backend", "pf"), 7, vec!["backend".into(), "pf".into()]),
        (plain().with("markMasqBit", 32), 7, vec!["markMasqBit".into()]),
        (plain().with("conditionsV4", json!("-s 10.0.0.0/8")), 6, vec!["conditionsV4".into()]),
        (
            plain().with("backend", "nftables").with("conditionsV4", json!(["-s", "10.0.0.0/8"])),
            7,
            vec!["conditionsV4".into()],
        ),
    ];
    for (conf, code, words) in cases {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        host.add(&conf.clone().prev_result(&previous(&sandbox)), &sandbox).fails_with(code, &words);
        host.assert_unchanged(&before);
        host.del(&conf, &sandbox).succeeds_silently();
        host.assert_unchanged(&before);
    }
    let mut unknown_index = previous(&sandbox);
    unknown_index["ips"][0]["interface"] = json!(7);
    let mut no_interfaces = unknown_index.clone();
    no_interfaces["interfaces"] = json!([]);
    for result in [unknown_index, no_interfaces] {
        host.add(&plain().prev_result(&result), &sandbox).fails_with(7, &["prevResult.ips[0].interface", "7"]);
        host.assert_unchanged(&before);
    }
    host.add(&plain(), &sandbox).fails_with(7, &["must be called as chained plugin"]);
    host.check(&plain(), &sandbox).fails_with(7, &["must be called as chained plugin"]);
    host.assert_unchanged(&before);
}

/// The kernel or a program refuses one of the rules. The rules that were created before are deleted.
#[test]
fn if_a_rule_is_refused_the_others_are_removed() {
    let host = Host::new();
    host.run("ip link add br-web type bridge");
    let sandbox = host.sandbox("one");
    let first_port = portmap(&network("web", 2), &[mapping(1, 1, "tcp")]);
    for backend in ["nftables", "iptables"] {
        host.add(&first_port.clone().with("backend", backend).prev_result(&previous(&sandbox)), &sandbox).succeeds();
        host.del(&first_port, &sandbox).succeeds_silently();
    }
    let before = host.snapshot();
    let conf = portmap(&network("web", 2), &[mapping(8080, 80, "tcp")]);
    for (conditions, words) in
        [(json!(["ip", "saddr", "nonsense/x"]), "nonsense"), (json!(["-s", "10.0.0.0/sense"]), "sense")]
    {
        let conf = conf.clone().with("conditionsV4", conditions).prev_result(&previous(&sandbox));
        host.add(&conf, &sandbox).fails_with(999, &[words]);
        host.assert_unchanged(&before);
    }
    let missing = conf.clone().with("externalSetMarkChain", "MISSING").prev_result(&previous(&sandbox));
    host.add(&missing, &sandbox).fails_with(999, &["MISSING", "externalSetMarkChain"]);
    host.assert_unchanged(&before);
}
