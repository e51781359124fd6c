//! The networks of the connectivity matrix.

use serde_json::{Value, json};

use crate::Chain;

/// Returns a network of each kind: drivers, backends of the firewall, policies, and one or two IP versions.
#[must_use]
pub fn all_networks() -> Vec<Chain> {
    let portmap = || json!({ "type": "portmap", "capabilities": { "portMappings": true } });
    let portmap_with = |key: &str, value: Value| with(portmap(), key, value);
    let firewall = || json!({ "type": "firewall" });
    let ingress = |policy: &str| with(firewall(), "ingressPolicy", json!(policy));
    let iptables = |plugin: Value| with(plugin, "backend", json!("iptables"));
    let lists = [
        ("web", vec![dual_stack("web"), portmap(), firewall(), json!({ "type": "tuning" })]),
        (
            "iptables",
            vec![
                with(dual_stack("iptables"), "ipMasqBackend", json!("iptables")),
                iptables(portmap()),
                iptables(firewall()),
            ],
        ),
        ("checked", vec![with(bridge("checked"), "macspoofchk", json!(true)), portmap()]),
        ("same", vec![bridge("same"), portmap(), ingress("same-bridge")]),
        ("isolated", vec![with(bridge("isolated"), "icc", json!(false)), portmap(), ingress("isolated")]),
        ("direct", vec![bridge("direct"), portmap_with("snat", json!(false))]),
        ("all", vec![bridge("all"), portmap_with("masqAll", json!(true))]),
        (
            "internal",
            vec![
                json!({ "type": "bridge", "bridge": "br-internal", "isGateway": true, "internal": true, "ipam": ipam("internal") }),
                portmap(),
            ],
        ),
        ("nat", vec![with(bridge("nat"), "gatewayModeIPv4", json!("nat")), portmap()]),
        ("routed", vec![with(bridge("routed"), "gatewayModeIPv4", json!("routed")), portmap()]),
        ("ptp", vec![json!({ "type": "ptp", "ipMasq": true, "ipam": ipam("ptp") }), portmap()]),
        (
            "overlay",
            vec![
                json!({
                    "type": "vxlan-overlay", "vni": 42, "underlay": "eth0", "peers": ["198.51.100.1", "198.51.100.2"],
                    "isDefaultGateway": true, "ipMasq": true, "ipam": ipam("overlay")
                }),
                portmap(),
            ],
        ),
        ("lan", vec![lan()]),
    ];
    lists.into_iter().map(|(name, plugins)| Chain::new(list(name, plugins))).collect()
}

fn list(name: &str, plugins: Vec<Value>) -> Value {
    json!({ "cniVersion": "1.0.0", "name": name, "plugins": plugins })
}

fn with(mut plugin: Value, key: &str, value: Value) -> Value {
    plugin[key] = value;
    plugin
}

/// Returns the number of a network: its subnets and ports follow from it.
fn number(name: &str) -> u16 {
    let names = [
        "web", "iptables", "checked", "same", "isolated", "direct", "all", "internal", "nat", "routed", "ptp",
        "overlay", "lan",
    ];
    names.iter().position(|one| *one == name).and_then(|at| u16::try_from(at).ok()).expect("a network of this module")
}

/// Returns the base of the network's published ports. The container with the letter `a` publishes this port plus 10.
///
/// # Panics
/// If there is no such network.
#[must_use]
pub fn first_port(name: &str) -> u16 {
    8000 + 50 * number(name)
}

fn ipam(name: &str) -> Value {
    let mut range = json!({ "subnet": format!("10.{}.0.0/24", 11 + number(name)) });
    // An overlay with `peers` needs a range for each host.
    if name == "overlay" {
        range["rangeStart"] = format!("10.{}.0.1", 11 + number(name)).into();
    }
    json!({ "type": "host-local", "ranges": [[range]], "routes": [{ "dst": "0.0.0.0/0" }] })
}

fn bridge(name: &str) -> Value {
    json!({ "type": "bridge", "bridge": format!("br-{name}"), "isGateway": true, "ipMasq": true, "ipam": ipam(name) })
}

fn dual_stack(name: &str) -> Value {
    let mut conf = bridge(name);
    let subnet = json!([{ "subnet": format!("fd00:{}::/64", 11 + number(name)) }]);
    conf["ipam"]["ranges"].as_array_mut().expect("a list").push(subnet);
    conf["ipam"]["routes"].as_array_mut().expect("a list").push(json!({ "dst": "::/0" }));
    conf
}

/// Returns a macvlan network, whose containers are directly in the network outside of the host.
fn lan() -> Value {
    let range = json!({
        "subnet": "198.51.100.0/24", "rangeStart": "198.51.100.100", "rangeEnd": "198.51.100.150", "gateway": "198.51.100.2"
    });
    json!({
        "type": "macvlan", "master": "eth0", "hostAccess": true, "hostAddress": "198.51.100.99",
        "ipam": { "type": "host-local", "ranges": [[range]], "routes": [{ "dst": "0.0.0.0/0" }] }
    })
}
