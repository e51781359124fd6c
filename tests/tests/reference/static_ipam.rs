//! The cases of `static`.

use cnm_tests::Conf;
use serde_json::{Value, json};

use crate::cases::Case;

fn network(ipam: &Value) -> Conf {
    let mut ipam = ipam.clone();
    ipam["type"] = "static".into();
    Conf::new("static", "pool").with("ipam", ipam)
}

fn case(name: &str, ipam: &Value) -> Case {
    Case::new(&format!("static {name}"), network(ipam))
}

/// Returns all cases.
pub(crate) fn all() -> Vec<Case> {
    let ipv4 = json!({ "addresses": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1" }] });
    let everything = json!({
        "addresses": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1" }, { "address": "fd00:1:2::3/64" }],
        "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "192.0.2.0/24", "gw": "10.1.2.7" }],
        "dns": { "nameservers": ["192.0.2.53"], "domain": "a.example", "search": ["b.example"], "options": ["ndots:2"] }
    });
    let args = |value: &Value| network(&ipv4).with("args", value.clone());
    let bridge = Conf::new("bridge", "web").with("isGateway", true).with("ipam", {
        let mut ipam = everything.clone();
        ipam["type"] = "static".into();
        ipam
    });
    vec![
        case("v4", &ipv4).checked(),
        case("everything", &everything).checked(),
        case("no addresses", &json!({})),
        case("IP=", &json!({})).args("IgnoreUnknown=1;IP=10.1.2.9/24;GATEWAY=10.1.2.1"),
        case("two IP=", &ipv4).args("IgnoreUnknown=1;IP=10.1.2.9/24,fd00:1:2::9/64"),
        Case::new(
            "static runtimeConfig",
            network(&ipv4).with("runtimeConfig", json!({ "ips": ["10.1.2.9/24", "fd00:1:2::9/64"] })),
        ),
        Case::new("static args.cni", args(&json!({ "cni": { "ips": ["10.1.2.8/24"] } }))),
        case("bad address", &json!({ "addresses": [{ "address": "10.1.2" }] })),
        case("IP= without a length", &json!({})).args("IgnoreUnknown=1;IP=10.1.2.9"),
        Case::new("static 0.3.1", network(&everything).version("0.3.1")),
        Case::new("static 0.2.0", network(&ipv4).version("0.2.0")),
        Case::new("static with a bridge", bridge).checked(),
    ]
}
