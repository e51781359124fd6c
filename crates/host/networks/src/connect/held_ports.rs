//! Finds out which container publishes each host port, to detect two containers that want the same port.
//!
//! The published ports are read from the DNAT rules that the plugin `portmap` has created in nftables or iptables.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::NetnsState;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::port_mapping::PortMapping;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use netfilter::{HostFirewall, Redirection};

use crate::store::attachments::Attachments;

/// A published port and its container.
pub struct HeldPort<'a> {
    /// The port's forwarding in the firewall.
    pub port: Redirection,
    /// The saved result of the container to which the port's rule forwards.
    pub publisher: &'a SavedResult,
}

impl HeldPort<'_> {
    /// Whether this port would collide with another container's port that has the same number and protocol, and is
    /// published at the host address `host`.
    ///
    /// The ports collide if their host addresses overlap. A wildcard address (`0.0.0.0` or `::`) overlaps with every
    /// address of its IP family. If `host` is `None`, it stands for all addresses of both families, so the ports always
    /// collide.
    pub fn collides_at(&self, host: Option<IpAddr>) -> bool {
        let Some(host) = host else { return true };
        let container_address = self.port.target.ip();
        if host.is_ipv6() != container_address.is_ipv6() {
            return false;
        }
        host.is_unspecified() || self.port.host.is_none_or(|bound_address| bound_address == host)
    }
}

/// Lists the published ports of the containers whose network namespace is in the given `state`.
///
/// Skips networks in which several containers can publish the same host port.
pub fn list<'a>(
    runtime: &Runtime,
    attachments: &'a Attachments,
    state: NetnsState,
) -> Result<Vec<HeldPort<'a>>, Error> {
    let publishers = attachments.all().iter().filter(|saved| {
        saved.has_port_mappings()
            && attachments.locator().netns_state(saved) == state
            && network_of(runtime, saved).is_ok_and(|network| !shares_ports(&network))
    });
    let publishers: HashMap<IpAddr, &SavedResult> =
        publishers.flat_map(|saved| saved.ips().map(move |ip| (ip, saved))).collect();
    if publishers.is_empty() {
        return Ok(Vec::new());
    }

    let ports = HostFirewall::new(linux::is_own_address).redirections()?;
    Ok(ports
        .into_iter()
        .filter_map(|port| Some(HeldPort { publisher: publishers.get(&port.target.ip())?, port }))
        .collect())
}

/// Groups published ports by their host port number.
pub fn group_by_number<'a, 'saved>(held: &'a [HeldPort<'saved>]) -> HashMap<u16, Vec<&'a HeldPort<'saved>>> {
    held.iter().into_group_map_by(|held_port| held_port.port.port)
}

/// Returns the saved results that ask for one of the host ports of `mappings`.
pub(crate) fn with_same_ports(saved_results: &[SavedResult], mappings: &[PortMapping]) -> Vec<SavedResult> {
    let ports: HashSet<u16> = mappings.iter().map(|mapping| mapping.host_port).collect();
    let has_port = |saved: &&SavedResult| saved.port_mappings().iter().any(|other| ports.contains(&other.host_port));
    saved_results.iter().filter(has_port).cloned().collect()
}

/// Whether several containers of a network can publish the same host port. They can if `portmap` has `ingress`, which
/// load-balances the port, or `conditionsV4` or `conditionsV6`, which forward only matching packets.
pub(crate) fn shares_ports(network: &NetworkConfig) -> bool {
    network.portmaps().any(|portmap| portmap.has_ingress() || portmap.has_conditions())
}
