//! The configuration keys that only cnm's plugins have. Other projects' plugins of the same names ignore them, without
//! an error.
//!
//! For example, the reference plugin `bridge` ignores `"internal": true`, and leaves the network open. cnm uses this
//! list to prefer its own plugins for such a network, and to report keys that would be ignored.

use cni_protocol::json::{Json, Node};

use self::Purpose::{Feature, Safety};
use crate::configuration::{NetworkConfig, Plugin};

/// What is lost if a plugin ignores a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The key restricts a container's traffic, so ignoring the key weakens the container's isolation.
    Safety,
    /// The key enables a feature that does not affect isolation.
    Feature,
}

/// A configuration key that a cnm plugin supports, but that other projects' plugins of the same name ignore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnKey {
    /// The type of the plugin.
    pub plugin: &'static str,
    /// The name of the key.
    pub name: &'static str,
    /// What is lost if the key is ignored.
    pub purpose: Purpose,
    /// The value that turns the key's feature off, such as `false` for `internal`. With this value, nothing is lost if
    /// another project's plugin ignores the key.
    off_value: Option<&'static str>,
}

/// All configuration keys that cnm's plugins support, but that other projects' plugins of the same names ignore. The
/// test in `tests/tests/reference/own_keys.rs` fails if such a key is missing from this list.
const OWN_KEYS: &[OwnKey] = &[
    OwnKey::new("bridge", "internal", Safety).turned_off_by("false"),
    OwnKey::new("bridge", "icc", Safety).turned_off_by("true"),
    OwnKey::new("bridge", "gatewayModeIPv4", Safety),
    OwnKey::new("bridge", "gatewayModeIPv6", Safety),
    OwnKey::new("bridge", "outboundAddressIPv4", Feature),
    OwnKey::new("bridge", "outboundAddressIPv6", Feature),
    OwnKey::new("bridge", "trustedInterfaces", Feature),
    OwnKey::new("bridge", "unmanaged", Feature).turned_off_by("false"),
    OwnKey::new("bridge", "vrf", Safety),
    OwnKey::new("dnsname", "internal", Safety).turned_off_by("false"),
    OwnKey::new("firewall", "acceptPublishedPorts", Safety),
    OwnKey::new("host-local", "auxiliaryAddresses", Feature),
    OwnKey::new("ipvlan", "flag", Safety).turned_off_by("bridge"),
    // `parent` is cnm's synonym for `master`, the host interface to which the container is connected. The reference
    // plugins would ignore `parent` and use the default route's interface, which may put the container in a wrong LAN.
    OwnKey::new("ipvlan", "parent", Safety),
    OwnKey::new("macvlan", "parent", Safety),
    OwnKey::new("macvlan", "bclim", Feature),
    OwnKey::new("macvlan", "internal", Safety).turned_off_by("false"),
    OwnKey::new("macvlan", "hostAccess", Feature).turned_off_by("false"),
    OwnKey::new("macvlan", "hostAddress", Feature),
    OwnKey::new("portmap", "defaultHostIP", Safety),
    OwnKey::new("portmap", "ingress", Feature).turned_off_by("false"),
    // This key makes `ptp` add `unreachable` routes, which keep packets for pod subnets off the host's default route.
    // Ignoring the key does not weaken isolation, because cnm's Kubernetes daemon adds the same routes.
    OwnKey::new("ptp", "unreachableSubnetsFile", Feature),
    OwnKey::new("tuning", "unreachable", Safety),
];

impl OwnKey {
    const fn new(plugin: &'static str, name: &'static str, purpose: Purpose) -> Self {
        Self { plugin, name, purpose, off_value: None }
    }

    /// Sets the value that turns the key's feature off. A configuration with this value counts as not using the key.
    const fn turned_off_by(self, off_value: &'static str) -> Self {
        Self { off_value: Some(off_value), ..self }
    }

    /// Whether a plugin's configuration sets the key to a value that has an effect. `null`, an empty value and
    /// `off_value` have none.
    fn is_used_in(&self, conf: &Node<'_>) -> bool {
        let Ok(Some(node)) = conf.get(self.name) else { return false };
        match node.value() {
            Json::Null => false,
            Json::Bool(flag) => self.off_value != Some(&flag.to_string()),
            Json::Number(_) => true,
            Json::String(string) => !string.is_empty() && self.off_value != Some(string),
            Json::Array(items) => !items.is_empty(),
            Json::Object(members) => !members.is_empty(),
        }
    }
}

/// Returns the cnm-only keys that a plugin's configuration uses. `kind` is the plugin's `type`.
pub fn used_by_plugin(kind: &str, conf: &Node<'_>) -> Vec<OwnKey> {
    OWN_KEYS.iter().filter(|key| key.plugin == kind && key.is_used_in(conf)).copied().collect()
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

/// The names of keys, separated by commas.
pub fn join_names(keys: &[OwnKey]) -> String {
    Vec::from_iter(keys.iter().map(|key| key.name)).join(", ")
}
