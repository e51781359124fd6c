//! Read-only access to the `vxlan-overlay` keys in a network's configuration file.
//!
//! The plugin has its own parser for these keys, but `cnm` cannot reuse it to read a file. That parser needs a CNI
//! request, and it queries the kernel and `overlay-agent` to fill in the underlay interface, the MTU and this host's
//! address ranges. This module returns only what the file says.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::Node;
use ipnet::IpNet;
use model::keys::{host_local, vxlan_overlay as keys};

use crate::configuration::NetworkConfig;
use crate::plugin_kind::PluginKind;

/// The highest VXLAN network identifier, which has 24 bits.
const MAX_VNI: u32 = 0x00ff_ffff;

/// The configuration of the plugin `vxlan-overlay`.
#[derive(Debug)]
pub struct OverlayConf<'a>(Node<'a>);

/// The settings on which all hosts of an overlay must agree.
#[derive(Debug)]
pub struct OverlaySettings {
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The UDP port of the tunnels, if the configuration names a port.
    pub port: Option<u16>,
    /// The MTU. `None` if each host derives it from its underlay.
    pub mtu: Option<u32>,
    /// The subnets of the whole overlay.
    pub subnets: BTreeSet<IpNet>,
    /// The value of `hostPrefix` for each subnet that sets it.
    pub host_prefixes: BTreeMap<IpNet, u8>,
    /// Whether WireGuard encrypts the tunnels.
    pub encrypted: bool,
    /// Whether the overlay has a routing mesh (the key `ingress`).
    pub ingress: bool,
}

impl NetworkConfig {
    /// Returns the main plugin's configuration if the network is an overlay.
    pub fn overlay(&self) -> Option<OverlayConf<'_>> {
        let plugin = self.main_plugin();
        (plugin.kind() == PluginKind::Overlay).then(|| OverlayConf(Node::root(&plugin.conf)))
    }
}

impl OverlayConf<'_> {
    /// Whether the overlay has a routing mesh (the key `ingress`).
    pub fn has_ingress(&self) -> bool {
        keys::INGRESS.read(&self.0).unwrap_or_default()
    }

    /// Whether the configuration says `encrypted: false`.
    pub fn allows_clear_text(&self) -> bool {
        matches!(keys::ENCRYPTED.get(&self.0), Ok(Some(false)))
    }

    /// Returns the key `peers`.
    pub fn peers(&self) -> Result<Vec<IpAddr>, Error> {
        keys::PEERS.read(&self.0)?.iter().map(Node::as_ip).collect()
    }

    /// Returns the error that a container without a requested address gets, if all hosts of an overlay with `peers` or
    /// `group` would assign the same addresses.
    pub fn find_shared_addresses(&self) -> Option<Error> {
        if self.peers().ok()?.len() < 2 && keys::GROUP.get(&self.0).ok()?.is_none() {
            return None;
        }
        keys::find_shared_addresses(&self.0, &[]).ok()?
    }

    /// Whether the containers are Kubernetes pods.
    pub fn is_pod_network(&self) -> bool {
        keys::POD_NETWORK.read(&self.0).unwrap_or_default()
    }

    /// Whether the overlay's hosts discover each other through the daemon `overlay-agent`. The alternatives are static
    /// lists (`peers`, `fdb`), multicast (`group`) and EVPN.
    pub fn uses_agent(&self) -> bool {
        let names_hosts = [keys::PEERS.name, keys::GROUP.name, keys::FDB.name]
            .iter()
            .any(|key| matches!(self.0.get(key), Ok(Some(_))));
        !names_hosts && keys::CONTROL_PLANE.get(&self.0).is_ok_and(|name| name != Some("evpn"))
    }

    /// Reads the settings on which all hosts must agree. Fails if one is invalid, or `vni` is missing.
    pub fn settings(&self) -> Result<OverlaySettings, Error> {
        let conf = &self.0;
        let mut subnets = BTreeSet::new();
        let mut host_prefixes = BTreeMap::new();
        if let Some(ipam) = conf.object("ipam")? {
            let sets = host_local::RANGES.read(&ipam)?;
            let ranges = sets.iter().flat_map(|set| set.as_list().unwrap_or_default());
            // A subnet can be configured in `ipam.ranges` or directly as `ipam.subnet`.
            for range in ranges.chain([ipam]) {
                let Some(subnet) = host_local::SUBNET.get(&range)? else { continue };
                subnets.insert(subnet.trunc());
                if let Some(prefix) = keys::HOST_PREFIX.get_in(&range, 1..=128_u8)? {
                    host_prefixes.insert(subnet.trunc(), prefix);
                }
            }
        }

        Ok(OverlaySettings {
            vni: keys::VNI
                .get_in(conf, 1..=MAX_VNI)?
                .ok_or_else(|| conf.missing(keys::VNI.name, "expected a number"))?,
            port: keys::PORT.get_in(conf, 1..=u16::MAX)?,
            mtu: keys::MTU.get_in(conf, 1..=u32::MAX)?,
            subnets,
            host_prefixes,
            encrypted: keys::ENCRYPTED.read(conf)?,
            ingress: keys::INGRESS.read(conf)?,
        })
    }
}
