//! The subnets of the networks that only this host has. In an overlay's allow-list, an entry for them concerns only
//! this host, because another host may use the same subnet for something else.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use model::plugin_kind::PluginKind;
use model::{AllowEntry, AllowedPeer};

use super::podman;

/// The subnets of this host's bridge networks, including podman's own.
#[derive(Default)]
pub(crate) struct LocalSubnets(Vec<IpNet>);

impl LocalSubnets {
    pub(crate) fn read(runtime: &Runtime) -> Result<Self, Error> {
        let networks = super::networks(runtime)?;
        let mut subnets = Vec::new();
        for network in &networks {
            let kind = network.main_plugin().kind();
            if kind == PluginKind::Ptp || (kind == PluginKind::Bridge && !network.driver_conf().is_unmanaged()?) {
                subnets.extend(network.ip_subnets());
            }
        }
        subnets.extend(podman::own_bridge_subnets());
        Ok(Self(subnets))
    }

    /// Whether an entry lies in one of the subnets.
    pub(crate) fn contain(&self, entry: &AllowEntry) -> bool {
        matches!(&entry.peer, AllowedPeer::Subnet(subnet) if self.0.iter().any(|local| local.contains(subnet)))
    }
}
