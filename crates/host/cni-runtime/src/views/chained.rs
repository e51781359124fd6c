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

/// The limit of the plugin `bandwidth` for one direction.
#[derive(Debug)]
pub struct BandwidthLimit {
    /// The rate in bits per second. 0 means unlimited.
    pub rate: u64,
    /// The burst in bits.
    pub burst: u64,
    /// `ingressBurst` or `egressBurst`, for error messages.
    pub burst_key: &'static str,
}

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
        let mut firewalls = self.plugins.iter().filter(|plugin| plugin.may_enforce_allow_lists());
        firewalls.any(|plugin| model::ALLOW_LIST_KEYS.iter().any(|key| !plugin.conf.values_of(key).is_empty()))
    }

    /// Returns the configuration of each `portmap` entry in the network's list of `plugins`.
    pub fn portmaps(&self) -> impl Iterator<Item = PortmapConf<'_>> {
        let portmaps = self.plugins.iter().filter(|plugin| plugin.kind() == PluginKind::Portmap);
        portmaps.map(|plugin| PortmapConf(Node::root(&plugin.conf)))
    }

    /// Returns the ingress and egress limits that the plugin `bandwidth` configures. A direction is omitted if its rate
    /// or its burst is missing.
    pub fn bandwidth_limits(&self) -> Vec<BandwidthLimit> {
        let Some(plugin) = self.plugin(PluginKind::Bandwidth) else { return Vec::new() };
        let conf = Node::root(&plugin.conf);
        let mut limits = Vec::new();
        for (rate_key, burst_key) in BANDWIDTH_KEYS {
            if let Ok(Some(rate)) = rate_key.get(&conf)
                && let Ok(Some(burst)) = burst_key.get(&conf)
            {
                limits.push(BandwidthLimit { rate, burst, burst_key: burst_key.name });
            }
        }
        limits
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
