//! Reads the settings of the chained plugins `portmap` and `bandwidth` from a network's configuration.

use std::net::IpAddr;

use cni_protocol::json::{Json, Node};
use model::keys::types::Bits;
use model::keys::{Key, bandwidth, portmap};

use crate::configuration::NetworkConfig;
use crate::plugin_kind::PluginKind;

/// The keys of the plugin `bandwidth` for each direction: rate and burst.
pub const BANDWIDTH_KEYS: [(Key<Bits>, Key<Bits>); 2] =
    [(bandwidth::INGRESS_RATE, bandwidth::INGRESS_BURST), (bandwidth::EGRESS_RATE, bandwidth::EGRESS_BURST)];

/// The configuration of the plugin `portmap`.
#[derive(Debug)]
pub struct PortmapConf<'a>(Node<'a>);

impl NetworkConfig {
    /// Returns the value of a plugin's key, unless it is missing or `null`.
    pub fn value_of(&self, plugin: &str, key: &str) -> Option<Json> {
        let plugin = self.plugin(PluginKind::from_name(plugin))?;
        Some(Node::root(&plugin.conf).get(key).ok()??.value().clone())
    }

    /// Returns the key `acceptPublishedPorts`.
    pub fn accept_published_ports(&self) -> Option<Json> {
        self.value_of("firewall", model::ACCEPT_PUBLISHED_PORTS)
    }

    /// Whether the network may have an allow-list, even an invalid one. Executes no plugin to find that out.
    pub fn has_allow_lists(&self) -> bool {
        self.plugins.iter().any(|plugin| plugin.may_enforce_allow_lists() && plugin.has_allow_list_key())
    }

    /// Returns the configuration of each `portmap` entry in the network's list of `plugins`.
    pub fn portmaps(&self) -> impl Iterator<Item = PortmapConf<'_>> {
        let portmaps = self.plugins.iter().filter(|plugin| plugin.kind() == PluginKind::Portmap);
        portmaps.map(|plugin| PortmapConf(Node::root(&plugin.conf)))
    }

    /// Returns the host address at which the network publishes a port whose mapping has no address.
    pub fn default_host_ip(&self) -> Option<IpAddr> {
        self.portmaps().next()?.default_host_ip()
    }
}

impl PortmapConf<'_> {
    /// The host address at which a port is published if its mapping has no `hostIP`.
    pub fn default_host_ip(&self) -> Option<IpAddr> {
        portmap::DEFAULT_HOST_IP.get(&self.0).ok()?
    }

    /// Whether ports are published on all hosts of the overlay.
    pub fn has_ingress(&self) -> bool {
        portmap::INGRESS.read(&self.0).unwrap_or_default()
    }

    /// Whether `conditionsV4` or `conditionsV6` restricts which packets are forwarded to the published ports.
    pub fn has_conditions(&self) -> bool {
        let keys = [portmap::CONDITIONS_V4, portmap::CONDITIONS_V6];
        keys.iter().any(|key| key.read(&self.0).is_ok_and(|list| !list.is_empty()))
    }
}
