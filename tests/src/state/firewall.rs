//! Firewall rules of a namespace: nftables and iptables.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{Host, Namespace};

/// All firewall rules of a namespace, without handles, counters, and elements that packets have added to sets.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Ruleset {
    /// The nftables objects by `<family> <table> <kind> <name>`: a chain's rules, or a set's sorted elements.
    pub objects: BTreeMap<String, Value>,
    /// The lines that `iptables-save` and `ip6tables-save` print, without comments and counters. iptables' nf_tables
    /// variant is also in `objects`.
    pub iptables: Vec<String>,
}

impl Ruleset {
    /// Returns all lines that contain `needle`, e.g. an address or an interface name.
    #[must_use]
    pub fn mentions(&self, needle: &str) -> Vec<String> {
        let objects = self.objects.iter().map(|(key, value)| format!("{key}: {value}"));
        objects.chain(self.iptables.iter().cloned()).filter(|line| line.contains(needle)).collect()
    }

    /// Returns the elements of all sets and maps.
    #[must_use]
    pub fn elements(&self) -> Vec<String> {
        let list = self.objects.iter().filter(|(key, _)| key.contains(" map ") || key.contains(" set "));
        list.flat_map(|(key, value)| {
            let elements = value["elem"].as_array().cloned().unwrap_or_default();
            elements.into_iter().map(move |element| format!("{key}: {element}"))
        })
        .collect()
    }

    /// Returns the chains without a hook, except for the permanent chains that stay after the last container is
    /// removed.
    #[must_use]
    pub fn regular_chains(&self) -> Vec<String> {
        let always_exists = |key: &str| {
            let names = [" layout-", " masqueraded-", " vxlan-overlays", " admin", " firewall-forward-"];
            names.iter().any(|name| key.contains(name)) || key.ends_with(" mark-responses")
        };
        let is_regular =
            |key: &str, value: &Value| key.contains(" chain ") && !always_exists(key) && value["hook"].is_null();
        let list = self.objects.iter().filter(|(key, value)| is_regular(key, value));
        list.map(|(key, _)| key.clone()).collect()
    }

    fn new(nftables: &Value, iptables: Vec<String>) -> Self {
        let mut objects: BTreeMap<String, Value> = BTreeMap::new();
        for entry in nftables["nftables"].as_array().into_iter().flatten() {
            let Some((what, body)) = entry.as_object().and_then(|object| object.iter().next()) else { continue };
            // The routing block belongs to IP forwarding, which outlives all networks.
            let table = &body[if what == "table" { "name" } else { "table" }];
            if what == "metainfo" || table == "cnm-forwarding" {
                continue;
            }
            let body = steady(body);
            let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
            let (family, table) = (text("family"), text("table"));
            if what == "rule" {
                let chain = format!("{family} {table} chain {}", text("chain"));
                let rule = json!({ "expr": body["expr"], "comment": body["comment"] });
                let rules = &mut objects.entry(chain).or_insert_with(|| json!({}))["rules"];
                match rules.as_array_mut() {
                    Some(list) => list.push(rule),
                    None => *rules = json!([rule]),
                }
            } else {
                let key = format!("{family} {table} {what} {}", text("name")).replace("  ", " ");
                let mut body = body;
                if let Some(elements) = body.get_mut("elem").and_then(Value::as_array_mut) {
                    elements.sort_by_key(Value::to_string);
                }
                objects.insert(key, body);
            }
        }
        for key in learning(nftables) {
            if let Some(set) = objects.get_mut(&key).and_then(Value::as_object_mut) {
                set.remove("elem");
            }
        }
        Self { objects, iptables }
    }
}

/// Returns the sets to which rules add elements.
fn learning(nftables: &Value) -> Vec<String> {
    let rules = nftables["nftables"].as_array().into_iter().flatten().filter_map(|entry| entry.get("rule"));
    rules
        .flat_map(|rule| {
            let statements = rule["expr"].as_array().into_iter().flatten();
            let names = statements.filter_map(|statement| statement["set"]["set"].as_str());
            names.map(|name| {
                let text = |key: &str| rule[key].as_str().unwrap_or_default();
                format!("{} {} set {}", text("family"), text("table"), name.trim_start_matches('@'))
            })
        })
        .collect()
}

impl Namespace {
    /// Returns the firewall's rules.
    #[must_use]
    #[track_caller]
    pub fn ruleset(&self) -> Ruleset {
        let nftables = self.json("nft -j list ruleset");
        let mut iptables = Vec::new();
        for (family, tool) in [("ip", "iptables-save"), ("ip6", "ip6tables-save")] {
            // `iptables-save` is only needed if an nf_tables or legacy table exists; otherwise it prints nothing.
            let mut entries = nftables["nftables"].as_array().into_iter().flatten();
            let legacy = || self.read_file(&format!("/proc/thread-self/net/{family}_tables_names")).unwrap_or_default();
            if !entries.any(|entry| entry["table"]["family"] == family) && legacy().is_empty() {
                continue;
            }
            for line in self.run(tool).lines() {
                if line.starts_with(':') || line.starts_with('*') || line.starts_with('-') {
                    let line = line.split(" [").next().unwrap_or_default();
                    iptables.push(format!("{tool}: {line}"));
                }
            }
        }
        Ruleset::new(&nftables, iptables)
    }
}

/// Removes handles, counters and timers.
fn steady(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let kept =
                map.iter().filter(|(key, _)| !matches!(key.as_str(), "handle" | "packets" | "bytes" | "expires"));
            Value::Object(kept.map(|(key, value)| (key.clone(), steady(value))).collect())
        }
        Value::Array(list) => Value::Array(list.iter().map(steady).collect()),
        other => other.clone(),
    }
}

impl Namespace {
    /// Lets cnm add all its accept rules to iptables and to the nftables `tables`, like `inet filter`.
    #[track_caller]
    pub fn allow_accept_rules(&self, tables: &[&str]) {
        let settings = json!({"acceptPublishedPorts": true, "allowedTables": tables});
        self.write_file("/etc/cni/cnm-firewall.json", settings.to_string());
    }
}

impl Host {
    /// Makes `iptables` the legacy variant, like `update-alternatives`.
    pub fn use_legacy_iptables(&self) {
        self.run("cp -a /etc/alternatives /run/alternatives");
        for family in ["iptables", "ip6tables"] {
            for action in ["", "-save", "-restore"] {
                self.run(&format!("ln -sf /usr/sbin/{family}-legacy{action} /run/alternatives/{family}{action}"));
            }
        }
        self.run("mount --bind /run/alternatives /etc/alternatives");
        assert!(self.run("iptables --version").contains("legacy"));
    }
}
