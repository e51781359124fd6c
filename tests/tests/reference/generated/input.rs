//! Generates inputs: an ordinary network with a few changes.

use std::collections::BTreeMap;
use std::fmt;

use cnm_tests::Random;
use serde_json::{Value, json};

use super::changes::Change;

/// The chained plugins of podman's networks, in their order.
const CHAINED: [&str; 4] = ["portmap", "firewall", "tuning", "dnsname"];
/// The plugins that the reference plugins lack.
const ONLY_CNMS: [&str; 4] = ["vxlan-overlay", "host", "none", "dnsname"];

/// An ordinary network, before any change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Network {
    pub(super) plugin: &'static str,
    pub(super) ipam: Ipam,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ipam {
    None,
    Ipv4,
    DualStack,
    Static,
    Dhcp,
}

impl Network {
    fn ipam_plugin(self) -> Option<&'static str> {
        match self.ipam {
            Ipam::None => None,
            Ipam::Ipv4 | Ipam::DualStack => Some("host-local"),
            Ipam::Static => Some("static"),
            Ipam::Dhcp => Some("dhcp"),
        }
    }

    fn takes(self, change: &Change) -> bool {
        let is_chained = CHAINED.contains(&change.plugin) && self.ipam != Ipam::None;
        change.plugin == self.plugin || Some(change.plugin) == self.ipam_plugin() || is_chained
    }

    fn main_entry(self) -> Value {
        let mut entry = match self.plugin {
            "bridge" => json!({"bridge": "br-web", "isGateway": true, "ipMasq": true}),
            "vxlan-overlay" => json!({"vni": 94, "peers": ["198.51.100.1", "198.51.100.2"], "isGateway": true}),
            "macvlan" | "ipvlan" => json!({"master": "eth0"}),
            _ => json!({}),
        };
        entry["type"] = self.plugin.into();
        let ipv4 = json!([{"subnet": "10.1.2.0/24"}]);
        let default_route = json!({"dst": "0.0.0.0/0"});
        entry["ipam"] = match self.ipam {
            Ipam::None => return entry,
            Ipam::Ipv4 => json!({"ranges": [ipv4], "routes": [default_route]}),
            Ipam::DualStack => {
                json!({"ranges": [ipv4, [{"subnet": "fd00:1:2::/64"}]], "routes": [default_route, {"dst": "::/0"}]})
            }
            Ipam::Static => {
                json!({"addresses": [{"address": "10.1.2.3/24", "gateway": "10.1.2.1"}], "routes": [default_route]})
            }
            Ipam::Dhcp => json!({}),
        };
        entry["ipam"]["type"] = self.ipam_plugin().into();
        // An overlay with `peers` needs a range for each host.
        if self.plugin == "vxlan-overlay" && self.ipam == Ipam::DualStack {
            entry["ipam"]["ranges"][0][0]["rangeStart"] = "10.1.2.1".into();
            entry["ipam"]["ranges"][1][0]["rangeStart"] = "fd00:1:2::1".into();
        }
        entry
    }
}

/// A network file, and the environment of its calls.
#[derive(Debug, Clone)]
pub(super) struct Input {
    pub(super) network: Network,
    pub(super) changes: Vec<Change>,
    pub(super) file: Value,
    /// `CNI_IFNAME`, `CNI_CONTAINERID`, and the arguments with the prefix `CNI_ARGS.`.
    environment: BTreeMap<&'static str, String>,
}

/// Returns one input for each of the `changes`, in a network that has the change's plugin.
pub(super) fn each_change(random: &mut Random, networks: &[Network], changes: &[Change]) -> Vec<Input> {
    let mut inputs = Vec::new();
    for change in changes {
        let fitting = Vec::from_iter(networks.iter().copied().filter(|network| network.takes(change)));
        if !fitting.is_empty() {
            inputs.push(Input::new(random.choose(&fitting), vec![change.clone()]));
        }
    }
    inputs
}

/// Returns an input with two to five of the `changes`.
pub(super) fn combine(random: &mut Random, networks: &[Network], changes: &[Change]) -> Input {
    let network = random.choose(networks);
    // One key of cnm would keep the whole input from being compared.
    let allows_own_keys = random.below(4) == 0;
    let fits = |change: &&Change| network.takes(change) && (allows_own_keys || !change.is_only_cnms);
    let fitting = Vec::from_iter(changes.iter().filter(fits));
    let count = 2 + random.below(4);
    Input::new(network, (0..count).map(|_| random.choose(&fitting).clone()).collect())
}

impl Input {
    /// The network gets the chained plugins that have a change.
    pub(super) fn new(network: Network, changes: Vec<Change>) -> Self {
        let mut plugins = vec![network.main_entry()];
        for kind in CHAINED.into_iter().filter(|kind| changes.iter().any(|change| change.plugin == *kind)) {
            let mut entry = json!({"type": kind});
            if kind == "portmap" {
                let mapping = json!({"hostPort": 8080, "containerPort": 80, "protocol": "tcp"});
                entry["runtimeConfig"] = json!({"portMappings": [mapping]});
            }
            plugins.push(entry);
        }
        let file = json!({"cniVersion": "1.0.0", "name": "web", "plugins": plugins});
        let environment = [("CNI_IFNAME", "eth0"), ("CNI_CONTAINERID", "one"), ("CNI_ARGS.IgnoreUnknown", "1")];
        let environment = environment.into_iter().map(|(name, value)| (name, value.to_owned())).collect();

        let mut input = Self { network, changes: changes.clone(), file, environment };
        for change in changes {
            input.apply(change);
        }
        input
    }

    fn apply(&mut self, Change { plugin, path, value, .. }: Change) {
        if path.starts_with("CNI_") {
            match value.as_ref().and_then(Value::as_str) {
                Some(text) => self.environment.insert(path, text.to_owned()),
                None => self.environment.remove(path),
            };
        } else if let Some(path) = path.strip_prefix("$.") {
            set(&mut self.file, path, value);
        } else {
            let entries = self.file["plugins"].as_array_mut().expect("a list of plugins");
            // The keys of an IPAM plugin are in the first entry.
            let position = entries.iter().position(|entry| entry["type"] == plugin).unwrap_or_default();
            set(&mut entries[position], path, value);
        }
    }

    pub(super) fn variable(&self, name: &str) -> String {
        self.environment.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn cni_args(&self) -> String {
        let pair = |(name, value): (&&str, &String)| Some(format!("{}={value}", name.strip_prefix("CNI_ARGS.")?));
        Vec::from_iter(self.environment.iter().filter_map(pair)).join(";")
    }

    pub(super) fn has_plugin(&self, kind: &str) -> bool {
        self.changes.iter().any(|change| change.plugin == kind)
    }

    pub(super) fn has_check(&self) -> bool {
        self.file["cniVersion"].as_str() >= Some("0.4.0")
    }

    /// Whether a route has more than `dst` and `gw`, which the reference plugins lose in results before version 0.3.0.
    pub(super) fn has_route_keys_beyond_its_version(&self) -> bool {
        let routes = self.file["plugins"][0]["ipam"]["routes"].as_array().into_iter().flatten();
        let mut keys = routes.filter_map(Value::as_object).flat_map(|route| route.keys());
        self.file["cniVersion"].as_str() < Some("0.3.0") && keys.any(|key| key != "dst" && key != "gw")
    }

    /// Whether the reference plugins have all plugins and keys of the input.
    pub(super) fn is_comparable(&self) -> bool {
        let is_only_cnms = |change: &Change| change.is_only_cnms || ONLY_CNMS.contains(&change.plugin);
        !ONLY_CNMS.contains(&self.network.plugin) && !self.changes.iter().any(is_only_cnms)
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {:?}", self.network.plugin, self.network.ipam)?;
        self.changes.iter().try_for_each(|change| write!(f, "; {change}"))
    }
}

/// Sets or removes the key at a path like `ipam.routes.0.dst`. Creates missing objects, but no elements of lists.
fn set(parent: &mut Value, path: &str, value: Option<Value>) {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    if let Ok(index) = key.parse::<usize>() {
        if let Some(element) = parent.get_mut(index) {
            set(element, rest, value);
        }
        return;
    }
    if parent.is_null() {
        *parent = json!({});
    }
    let object = parent.as_object_mut().expect("an object");
    match value {
        _ if !rest.is_empty() => set(object.entry(key).or_insert(Value::Null), rest, value),
        Some(value) => _ = object.insert(key.to_owned(), value),
        None => _ = object.remove(key),
    }
}
