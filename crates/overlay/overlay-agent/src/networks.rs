//! The types in which the modules `kernel` and `cluster` pass overlay networks and their endpoints to each other.
//! `kernel` reads this host's networks from the kernel, and `cluster` learns the other hosts' endpoints by gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub use agent_protocol::{EndpointDetails, IngressPort, LinkSettings, Vni};
use ipnet::{IpNet, Ipv4Net};
use model::Mac;

/// The networks of this host.
pub type LocalNetworks = BTreeMap<Vni, LocalNetwork>;
/// The other hosts' endpoints in each network of this host.
pub type RemoteNetworks = BTreeMap<Vni, RemoteNetwork>;
/// The endpoints of other hosts that have changed, with their previous values. `None`: the endpoint is new.
pub type EndpointChanges = BTreeMap<(Vni, Mac), Option<RemoteEndpoint>>;
/// This host's range of ingress addresses in each network with the option `ingress`.
///
/// A range is `None` if this host has no host subnet.
pub(crate) type IngressNetworks = BTreeMap<Vni, Option<Ipv4Net>>;

/// A network of this host, as the kernel shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetwork {
    /// The settings that must be the same on all hosts.
    pub definition: LinkSettings,
    /// Whether routing rules cut the containers off from other networks.
    pub is_internal: bool,
    /// This host's tunnel address.
    pub vtep: IpAddr,
    /// The endpoints on this host, including its gateway.
    pub endpoints: BTreeMap<Mac, EndpointDetails>,
}

impl LocalNetwork {
    /// Returns this host's own addresses in the network.
    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        let gateways = self.endpoints.values().filter(|endpoint| endpoint.is_gateway());
        gateways.flat_map(|gateway| gateway.addresses.iter().copied())
    }
}

/// What the kernel needs to know to reach a network's other hosts and the endpoints on them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteNetwork {
    /// The tunnel addresses of all other hosts in the network. They receive broadcasts.
    pub vteps: BTreeSet<IpAddr>,
    /// The endpoints of the other hosts.
    pub endpoints: BTreeMap<Mac, RemoteEndpoint>,
    /// Maps each host's tunnel address to its range of ingress addresses.
    pub ingress: BTreeMap<IpAddr, Ipv4Net>,
}

/// An endpoint on another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteEndpoint {
    /// The tunnel address of the endpoint's host.
    pub vtep: IpAddr,
    /// The endpoint's addresses, names and ports.
    pub endpoint: EndpointDetails,
}

/// Whether two subnets have an address in common.
pub(crate) fn overlap(first: IpNet, second: IpNet) -> bool {
    first.contains(&second) || second.contains(&first)
}
