//! Reads a network's id, labels and options from its configuration file. podman 4, nerdctl and `cnm` store them there
//! in keys that CNI does not define.

use std::collections::BTreeMap;

use cni_protocol::json::{Json, Node};
use model::AllowLists;
pub use model::configuration::{CNM, CREATED_BY};
use model::keys::firewall::ACCEPT_PUBLISHED_PORTS;
use serde_json::Value;

use crate::id::network_id;
use crate::plugin_kind::PluginKind;

/// The configuration key that holds podman 5's id of the network.
pub const PODMAN_ID: &str = "podmanID";
/// The configuration key that holds Docker's id of the network.
pub const DOCKER_ID: &str = "dockerID";
/// The key in the configuration's `args` that stores the `--ipam-opt` options with which the network was created.
pub const IPAM_OPTIONS: &str = "ipam_options";

/// A network's id, labels, options and origin. Container engines show these values; plugins do not need them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The network's id: 64 hexadecimal digits.
    pub id: String,
    /// The network's labels, read from the keys in which podman and nerdctl save them.
    pub labels: BTreeMap<String, String>,
    /// The options of the network driver (`--opt`), read from the key `args.podman_options`. The live keys are
    /// read from the plugin `firewall`, where they can be changed.
    pub options: BTreeMap<String, String>,
    /// The options of the IPAM driver.
    pub ipam_options: BTreeMap<String, String>,
    /// The program that has created the network.
    pub origin: Origin,
}

/// The program that has created a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// `cnm network create`.
    Cnm,
    /// podman 5, with one of cnm's drivers.
    Podman,
    /// Docker, with the driver `cnm-overlay`.
    Docker,
    /// Any other program, or a person.
    Other,
}

impl Origin {
    /// Returns the name of the engine that keeps the network's file. The engine's command is that name in lower case.
    pub const fn engine(self) -> Option<&'static str> {
        match self {
            Self::Podman => Some("podman"),
            Self::Docker => Some("Docker"),
            Self::Cnm | Self::Other => None,
        }
    }
}

impl Metadata {
    /// Replaces the options for the live keys of the plugin `firewall` with their values there. An invalid list changes
    /// nothing.
    pub(crate) fn with_live_keys(mut self, firewall: Option<&Json>) -> Self {
        if let Some(Ok(Some(accepts))) = firewall.map(|conf| ACCEPT_PUBLISHED_PORTS.get(&Node::root(conf))) {
            // An option that agrees with the key keeps its spelling.
            let option = self.options.get(ACCEPT_PUBLISHED_PORTS.name);
            if option.map(|option| !option.starts_with(['0', 'f', 'F'])) != Some(accepts) {
                self.options.insert(ACCEPT_PUBLISHED_PORTS.name.into(), accepts.to_string());
            }
        }
        let lists = firewall.map_or(Ok(AllowLists::default()), |conf| AllowLists::read(&Node::root(conf)));
        for (key, list) in lists.iter().flat_map(AllowLists::by_key) {
            match list {
                Some(list) => self.options.insert(key.to_owned(), list.to_strings().join(",")),
                None => self.options.remove(key),
            };
        }
        self
    }

    pub(crate) fn parse(name: &str, bytes: &[u8]) -> Self {
        let conf: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let id = ["nerdctlID", PODMAN_ID, DOCKER_ID].into_iter().find_map(|key| conf[key].as_str());
        let mut labels = strings(&conf["args"]["podman_labels"]);
        labels.extend(strings(&conf["nerdctlLabels"]));
        let origin = match (&conf[PODMAN_ID], &conf[DOCKER_ID]) {
            (Value::String(_), _) => Origin::Podman,
            (_, Value::String(_)) => Origin::Docker,
            _ if conf[CREATED_BY] == CNM => Origin::Cnm,
            _ => Origin::Other,
        };
        Self {
            // If the file stores no id, the id is the hash of the name, as in podman and nerdctl.
            id: id.map_or_else(|| network_id(name), str::to_owned),
            labels,
            options: strings(&conf["args"]["podman_options"]),
            ipam_options: strings(&conf["args"][IPAM_OPTIONS]),
            origin,
        }
    }
}

/// Converts a JSON object to a map of strings. Skips values that are not strings.
fn strings(object: &Value) -> BTreeMap<String, String> {
    let members = object.as_object().into_iter().flatten();
    members.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Tells a plugin that cnm has created its network, if the plugin's defaults depend on that. `conf` is the plugin's
/// configuration or request.
pub fn mark_plugin_as_own(kind: PluginKind, conf: &mut Value) {
    let has_own_defaults =
        matches!(kind, PluginKind::Bridge | PluginKind::Ptp | PluginKind::Macvlan | PluginKind::Ipvlan);
    if has_own_defaults && matches!(conf.get("args"), None | Some(Value::Null | Value::Object(_))) {
        conf["args"][CREATED_BY] = CNM.into();
    }
}
