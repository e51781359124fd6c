//! The configuration keys that only cnm's plugins have. Other projects' plugins of the same names ignore them, without
//! an error.
//!
//! For example, the reference plugin `bridge` ignores `"internal": true`, and leaves the network open. cnm prefers
//! its own plugins for such a network, and reports keys that would be ignored.

use cni_protocol::json::{Json, Node};
use itertools::Itertools;
use model::keys::{self, Declaration, DefaultValue, Safety};

use crate::configuration::{NetworkConfig, Plugin};

/// A configuration key that only a cnm plugin supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnKey {
    /// The type of the plugin.
    pub plugin: &'static str,
    /// The name of the key.
    pub name: &'static str,
    /// Whether ignoring the key weakens the container's isolation.
    pub restricts_traffic: bool,
}

/// Whether a plugin's configuration sets `key` to a value that has an effect. `null`, an empty value and the default
/// have none.
fn is_used_in(key: &Declaration, conf: &Node<'_>) -> bool {
    let Ok(Some(node)) = conf.get(key.name) else { return false };
    let is_off = |value: &str| match key.off_value.unwrap_or(key.default) {
        DefaultValue::Described(_) => false,
        off_value => off_value.to_string() == value,
    };
    match node.value() {
        Json::Null => false,
        Json::Bool(flag) => !is_off(&flag.to_string()),
        Json::Number(number) => !is_off(&number.to_string()),
        Json::String(string) => !string.is_empty() && !is_off(string),
        Json::Array(items) => !items.is_empty(),
        Json::Object(members) => !members.is_empty(),
    }
}

/// Returns the cnm-only keys that a plugin's configuration uses. `kind` is the plugin's `type`.
pub fn used_by_plugin(kind: &str, conf: &Node<'_>) -> Vec<OwnKey> {
    let Some((plugin, keys)) = keys::PLUGINS.iter().find(|(plugin, _)| *plugin == kind) else { return Vec::new() };
    let used = keys.iter().filter(|key| key.only_cnm && key.object.is_none() && is_used_in(key, conf));
    used.map(|key| OwnKey { plugin, name: key.name, restricts_traffic: key.safety == Some(Safety::Restricts) })
        .collect()
}

/// Returns the cnm-only keys that a network's plugins and IPAM plugins use.
pub fn used_by_network(network: &NetworkConfig) -> Vec<OwnKey> {
    let mut keys = Vec::new();
    for plugin in &network.plugins {
        keys.extend(used_by_plugin(&plugin.name, &Node::root(&plugin.conf)));
    }
    for ipam in network.plugins.iter().filter_map(Plugin::ipam) {
        if let Some(kind) = ipam.name() {
            keys.extend(used_by_plugin(kind, ipam.node()));
        }
    }
    keys
}

/// Whether a network has a protection that only cnm's plugins enforce.
pub fn has_own_protection(network: &NetworkConfig) -> bool {
    used_by_network(network).iter().any(|key| key.restricts_traffic)
}

/// The names of keys, separated by commas. A key that several plugins have is named once.
pub fn join_names(keys: &[OwnKey]) -> String {
    keys.iter().map(|key| key.name).unique().join(", ")
}
