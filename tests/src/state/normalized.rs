//! Comparison of two plugins: results and host state in a form without random names.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{Host, Outcome, Sandbox, Snapshot};

/// Results and host state, flattened to pairs of key and value, e.g. `added: result.ips[0].address` and `10.1.2.2/24`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NormalizedState(BTreeMap<String, String>);

impl NormalizedState {
    /// Adds the result or error of a call. All keys begin with `title`.
    pub fn add_outcome(&mut self, title: &str, outcome: &Outcome, names: &RandomNames) {
        self.0.insert(format!("{title}: exit"), format!("{:?}", outcome.status.code()));
        let document: Value = serde_json::from_str(&outcome.stdout).unwrap_or(Value::String(outcome.stdout.clone()));
        self.add_document(title, &document, names);
    }

    /// Adds a result or an error. All keys begin with `title`.
    pub fn add_document(&mut self, title: &str, document: &Value, names: &RandomNames) {
        flatten(&format!("{title}: result"), document, &mut |key, value| {
            self.0.insert(key, names.replace(&value));
        });
    }

    /// Adds the state of a host and its sandboxes. Objects of nftables are omitted, because cnm's rules differ from the
    /// reference plugins' rules.
    pub fn add_state(&mut self, title: &str, host: &Host, names: &RandomNames) {
        self.add_snapshot(title, &host.snapshot(), names);
    }

    /// Like [`NormalizedState::add_state`], for a snapshot that exists already.
    pub fn add_snapshot(&mut self, title: &str, snapshot: &Snapshot, names: &RandomNames) {
        for (key, value) in snapshot.entries() {
            if key.contains(" firewall ") {
                continue;
            }
            let key = format!("{title}: {}", names.replace(key));
            if key.ends_with(" iptables") {
                for line in value.lines() {
                    self.0.insert(format!("{key}: {}", names.replace(line)), "there".into());
                }
                continue;
            }
            if let Some((mode, content)) = value.split_once(' ').filter(|_| key.contains(": file /")) {
                self.0.insert(format!("{key} mode"), mode.to_owned());
                self.0.insert(format!("{key} content"), names.replace(content));
                continue;
            }
            match serde_json::from_str::<Value>(value) {
                Ok(value @ (Value::Object(_) | Value::Array(_))) => flatten(&key, &value, &mut |key, value| {
                    self.0.insert(key, names.replace(&value));
                }),
                Ok(_) | Err(_) => {
                    self.0.insert(key, names.replace(value));
                }
            }
        }
    }

    /// Adds the order of a sandbox's default routes, which decides between routes with the same metric.
    #[track_caller]
    pub fn add_order_of_default_routes(&mut self, title: &str, sandbox: &Sandbox) {
        let routes = sandbox.routes().into_iter().filter(|route| route.to == "default");
        let order: Vec<String> = routes.map(|route| format!("{} {}", route.via, route.device)).collect();
        self.0.insert(format!("{title}: {} order of default routes", sandbox.name()), order.join(", "));
    }

    /// Returns the keys whose values differ, with both values.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<(String, String)> {
        let absent = String::from("(absent)");
        let mut keys: Vec<&String> = self.0.keys().chain(other.0.keys()).collect();
        keys.sort();
        keys.dedup();
        let both =
            keys.into_iter().map(|key| (key, self.0.get(key).unwrap_or(&absent), other.0.get(key).unwrap_or(&absent)));
        both.filter(|(_, one, two)| one != two).map(|(key, one, two)| (key.clone(), format!("{one} / {two}"))).collect()
    }
}

/// Random interface names and MAC addresses, with the placeholders that replace them.
#[derive(Debug, Clone, Default)]
pub struct RandomNames(Vec<(String, String)>);

impl RandomNames {
    /// Finds the MAC addresses of all links, and the sandbox of each veth on the host.
    #[track_caller]
    pub fn collect(&mut self, host: &Host, sandboxes: &[Sandbox]) {
        let ids = host.json("ip -j netns list-id");
        for link in host.links() {
            // An interface index can exist in several namespaces, so the peer is identified by namespace and index.
            let id = ids.as_array().into_iter().flatten().find(|id| id["nsid"] == link.json["link_netnsid"]);
            let user = id.and_then(|id| sandboxes.iter().find(|sandbox| id["name"] == sandbox.name()));
            let name = user.map(|user| format!("<host end of {}>", user.name()));
            // If both ends of a veth are on the host, only one of them may have a random name.
            let peer = || link.json["link"].as_str().filter(|peer| link.kind == "veth" && !peer.starts_with("veth"));
            let name = name.or_else(|| peer().map(|peer| format!("<other end of {peer}>")));
            let name = name.unwrap_or_else(|| link.name.clone());
            if name != link.name {
                self.0.push((link.name.clone(), name.clone()));
            }
            // A bridge has the MAC address of one of its ports, so all links of the host get the same placeholder.
            self.learn_mac(&link.mac, "the host");
        }
        for sandbox in sandboxes {
            for link in sandbox.links() {
                self.learn_mac(&link.mac, &format!("{} {}", sandbox.name(), link.name));
            }
        }
    }

    fn learn_mac(&mut self, mac: &str, link_name: &str) {
        // In these tests, configured MAC addresses begin with 02:00:00.
        if !mac.starts_with("00:00:") && !mac.starts_with("02:00:00:") && !mac.is_empty() {
            self.0.push((mac.to_owned(), format!("<mac of {link_name}>")));
        }
    }

    fn replace(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }
}

/// Calls `keep` for each single value in `value`, with its path.
fn flatten(path: &str, value: &Value, keep: &mut impl FnMut(String, String)) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| flatten(&format!("{path}.{key}"), value, keep)),
        Value::Array(list) => {
            list.iter().enumerate().for_each(|(n, value)| flatten(&format!("{path}[{n}]"), value, keep));
        }
        Value::String(text) => keep(path.to_owned(), text.clone()),
        other => keep(path.to_owned(), other.to_string()),
    }
}
