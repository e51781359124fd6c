//! Network configurations.

use std::fmt;

use serde_json::{Map, Value, json};

/// The configuration of one plugin, as a runtime writes it to the plugin's standard input.
#[derive(Debug, Clone, PartialEq)]
pub struct Conf(Map<String, Value>);

impl Conf {
    /// Creates a configuration with version 1.0.0, a type and a name.
    #[must_use]
    pub fn new(kind: &str, name: &str) -> Self {
        let mut map = Map::new();
        map.insert("cniVersion".into(), "1.0.0".into());
        map.insert("name".into(), name.into());
        map.insert("type".into(), kind.into());
        Self(map)
    }

    /// Returns a network of the plugin `bridge`, with the bridge `br-<name>`.
    #[must_use]
    pub fn bridge(name: &str) -> Self {
        Self::new("bridge", name).with("bridge", format!("br-{name}"))
    }

    /// Returns a macvlan network with the host's `eth0` as master.
    #[must_use]
    pub fn macvlan(name: &str) -> Self {
        Self::new("macvlan", name).with("master", "eth0")
    }

    /// Returns a configuration for the IPAM plugin host-local.
    #[must_use]
    pub fn host_local(name: &str) -> Self {
        Self::new("bridge", name).with("ipam", json!({ "type": "host-local" }))
    }

    /// Sets `cniVersion`.
    #[must_use]
    pub fn version(self, version: &str) -> Self {
        self.with("cniVersion", version)
    }

    /// Sets a key at the top level.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.0.insert(key.into(), value.into());
        self
    }

    /// Removes a key at the top level.
    #[must_use]
    pub fn without(mut self, key: &str) -> Self {
        self.0.remove(key);
        self
    }

    /// Sets a key in `ipam`. The IPAM plugin is host-local.
    #[must_use]
    pub fn ipam(mut self, key: &str, value: impl Into<Value>) -> Self {
        let ipam = self.0.entry("ipam").or_insert_with(|| json!({ "type": "host-local" }));
        ipam[key] = value.into();
        self
    }

    /// Adds a subnet for host-local. Each subnet gives the container one more address.
    #[must_use]
    pub fn subnet(self, subnet: &str) -> Self {
        self.range_set(json!([{ "subnet": subnet }]))
    }

    /// Like [`Conf::subnet`], but declares the whole subnet as this host's range, which an overlay with `peers` needs.
    #[must_use]
    pub fn host_range(self, subnet: &str) -> Self {
        let network = subnet.split('/').next().unwrap_or_default();
        self.range_set(json!([{ "subnet": subnet, "rangeStart": format!("{}1", network.trim_suffix('0')) }]))
    }

    /// Adds a range set for host-local.
    #[must_use]
    pub fn range_set(mut self, set: Value) -> Self {
        let ipam = self.0.entry("ipam").or_insert_with(|| json!({ "type": "host-local" }));
        match ipam["ranges"].as_array_mut() {
            Some(sets) => sets.push(set),
            None => ipam["ranges"] = json!([set]),
        }
        self
    }

    /// Sets the routes of the IPAM configuration.
    #[must_use]
    pub fn routes(self, destinations: &[&str]) -> Self {
        let routes: Vec<Value> = destinations.iter().map(|dst| json!({ "dst": dst })).collect();
        self.ipam("routes", routes)
    }

    /// Sets `isDefaultGateway` and `ipMasq`, so that containers reach other networks with the host's address.
    #[must_use]
    pub fn with_nat(self) -> Self {
        self.with("isDefaultGateway", true).with("ipMasq", true)
    }

    /// Sets `prevResult`.
    #[must_use]
    pub fn prev_result(self, result: &Value) -> Self {
        self.with("prevResult", result.clone())
    }

    /// Sets the attachments that GC must keep: pairs of container id and interface name.
    #[must_use]
    pub fn valid_attachments(self, attachments: &[(&str, &str)]) -> Self {
        let list: Vec<Value> =
            attachments.iter().map(|(id, ifname)| json!({ "containerID": id, "ifname": ifname })).collect();
        self.with("cni.dev/valid-attachments", list)
    }

    /// Returns the type of the plugin.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.0.get("type").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the network's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.get("name").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the name of the network's bridge.
    #[must_use]
    pub fn bridge_name(&self) -> &str {
        self.0.get("bridge").and_then(Value::as_str).unwrap_or("cni0")
    }

    /// Returns the configuration as JSON.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        self.to_string().into_bytes()
    }
}

impl fmt::Display for Conf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Value::Object(self.0.clone()))
    }
}
