//! Reads the settings of the chained plugins `portmap` and `bandwidth` from a network's configuration.

use std::net::IpAddr;

use cni_protocol::json::Node;
use serde_json::json;

use crate::configuration::NetworkConfig;
use crate::plugin_kind::PluginKind;

/// The keys of the plugin `bandwidth` for each direction: rate and burst.
pub const BANDWIDTH_KEYS: [(&str, &str); 2] = [("ingressRate", "ingressBurst"), ("egressRate", "egressBurst")];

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
            if let Some(rate) = read_bits(&conf, rate_key)
                && let Some(burst) = read_bits(&conf, burst_key)
            {
                limits.push(BandwidthLimit { rate, burst, burst_key });
            }
        }
        limits
    }
}

/// Reads a rate or a burst. Returns `None` if `key` is missing, or its value is not an unsigned integer.
fn read_bits(conf: &Node<'_>, key: &str) -> Option<u64> {
    let node = conf.get(key).ok()??;
    json!(node.value()).as_u64()
}

impl PortmapConf<'_> {
    /// The host address at which a port is published if its mapping has no `hostIP`.
    pub fn default_host_ip(&self) -> Option<IpAddr> {
        self.0.ip("defaultHostIP").ok()?
    }

    /// Whether ports are published on all hosts of the overlay.
    pub fn has_ingress(&self) -> bool {
        self.0.flag("ingress").unwrap_or_default()
    }

    /// Whether `conditionsV4` or `conditionsV6` restricts which packets are forwarded to the published ports.
    pub fn has_conditions(&self) -> bool {
        ["conditionsV4", "conditionsV6"].iter().any(|key| self.0.list(key).is_ok_and(|list| !list.is_empty()))
    }
}
