//! The types in which the modules `kernel` and `cluster` pass overlay networks and their endpoints to each other.
//! `kernel` reads this host's networks from the kernel, and `cluster` learns the other hosts' endpoints by gossip.
//!
//! An *endpoint* is a container's interface, or a *gateway*: a host's own interface in the network. A host's *tunnel
//! address* (VTEP) is the address at which it sends and receives VXLAN packets.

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
/// This host's *ingress range* in each network that has a routing mesh (the option `ingress`).
///
/// In a routing mesh, this host may forward a client's connection to a container on another host. The responses must
/// return through this host. So this host does not use the container's real address as the DNAT target, but a stand-in
/// address from its own ingress range. NAT rules in the container translate the stand-in address to the real one, and
/// back again in responses. The container's host thus sees from a response's source address where to send it.
///
/// The range is computed from this host's share of the overlay's subnet (its host subnet). It is `None` if this host
/// has no host subnet.
pub(crate) type IngressNetworks = BTreeMap<Vni, Option<Ipv4Net>>;

/// A network of this host, as the kernel shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetwork {
    /// The settings that must be the same on all hosts.
    pub definition: LinkSettings,
    /// Whether routing rules cut the containers off from other networks.
    pub is_internal: bool,
    /// This host's tunnel address: the source address of its VXLAN packets.
    pub vtep: IpAddr,
    /// The endpoints on this host: its containers, and the host's own interface in the network (the gateway).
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
    /// Maps each host's tunnel address to its ingress range. An *ingress range* holds stand-in addresses for
    /// containers. A host uses them as DNAT targets when it forwards a connection for a published port to a container
    /// on another host. See `IngressNetworks`.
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
