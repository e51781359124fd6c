//! Comparison with the reference plugin: the kernel must have the same queueing disciplines and filters.

use cnm_tests::{Conf, Host, Plugins};
use serde_json::{Value, json};

use crate::bandwidth::{bandwidth, ifb, limits, network};

/// Keys that are ignored: numbers of objects, and accepted differences. The reference plugin sends a rate table, from
/// which the kernel derives the link layer, and a second action that is never executed.
const IGNORED: &[&str] = &["index", "refcnt", "linklayer", "mpu", "order", "ref", "bind", "to_dev", "ht_divisor"];

fn without_ignored_keys(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let kept = map.iter().filter(|(key, _)| !IGNORED.contains(&key.as_str()));
            Value::Object(kept.map(|(key, value)| (key.clone(), without_ignored_keys(value))).collect())
        }
        Value::Array(list) => Value::Array(list.iter().map(without_ignored_keys).collect()),
        other => other.clone(),
    }
}

/// Runs ADD on a new host. Returns queueing disciplines, filters, the ifb device and the result's interfaces, or the
/// error.
fn run(plugins: &Plugins, conf: &Conf) -> Vec<Value> {
    let host = Host::new();
    let (one, attached) = host.attach(&network(), "one");
    let call = host.call("ADD", &conf.clone().prev_result(&attached), &one).with_plugins(plugins).run();
    if !call.status.success() {
        return vec![json!(call.fails().msg)];
    }
    let port = attached.host_link();
    let mut all: Vec<Value> = host.qdiscs(&port);
    for filter in host.filters(&port, "ffff:") {
        let action = &filter["options"]["actions"][0];
        all.push(json!({ "filter": filter["pref"], "protocol": filter["protocol"], "flow": filter["options"]["flowid"],
            "kind": action["kind"], "action": action["mirred_action"], "direction": action["direction"], "to": action["to_dev"] }));
    }
    if let Some(link) = host.find_link(ifb()) {
        all.extend(host.qdiscs(ifb()));
        all.push(json!({ "kind": link.kind, "mtu": link.mtu, "up": link.up }));
    }
    let names: Vec<String> = serde_json::from_str::<Value>(&call.stdout).expect("a result")["interfaces"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|link| link["name"].as_str().unwrap_or_default().replace(&port, "<port>"))
        .collect();
    all.push(json!(names));
    all.iter()
        .map(|value| {
            serde_json::from_str(&without_ignored_keys(value).to_string().replace(&port, "<port>")).expect("JSON")
        })
        .collect()
}

#[test]
fn queueing_disciplines_match_the_reference_plugin() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for conf in [
        limits(8_000_000, 0),
        limits(0, 8_000_000),
        limits(20_000_000, 1_000_000),
        limits(123_456_789, 987_654_321),
        limits(40_000_000_000, 80_000_000_000),
        bandwidth().with("ingressRate", 1000).with("ingressBurst", 1000),
        bandwidth().with("ingressRate", 1001).with("ingressBurst", 100_000),
        bandwidth().with("runtimeConfig", json!({ "bandwidth": { "ingressRate": 8000, "ingressBurst": 9999 } })),
        bandwidth(),
    ] {
        assert_eq!(run(&ours, &conf), run(&reference, &conf), "{conf}");
    }
}

#[test]
fn errors_contain_the_reference_plugins_messages() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for conf in [
        bandwidth().with("ingressRate", 8000),
        bandwidth().with("egressBurst", 8000),
        bandwidth().with("egressRate", 8000).with("egressBurst", 4_294_967_295u64 * 8),
    ] {
        let (own, theirs) = (run(&ours, &conf), run(&reference, &conf));
        let text = |all: &[Value]| all[0].as_str().unwrap_or_default().to_owned();
        assert!(text(&own).contains(&text(&theirs)), "{own:?}: {theirs:?}");
    }
}
