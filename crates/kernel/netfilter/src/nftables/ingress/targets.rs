//! The types with which `overlay-agent` describes the routing mesh to the firewall code: the ingress ports, and the
//! containers that serve each port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use model::Protocol;

/// Maps each ingress port (protocol and number) to the containers that serve it.
pub type IngressPorts = BTreeMap<(Protocol, u16), PortTargets>;

/// The containers that serve one ingress port.
///
/// Each container is listed with its IP address and port. For a container on another host, the IP address is its
/// ingress address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortTargets {
    /// Name of the overlay's bridge.
    pub device: String,
    /// The containers that get new connections. If this set is empty, the port is not published.
    pub targets: BTreeSet<SocketAddr>,
    /// The containers that keep their existing connections, but get no new connections.
    pub standby: BTreeSet<SocketAddr>,
    /// The containers on unreachable hosts. Their established connections are kept, in case the host comes back.
    pub unreachable: BTreeSet<SocketAddr>,
    /// Whether a TCP connection gets a second try when a container refuses it.
    pub retries: bool,
    /// The addresses at which the port is left to a server of the host. `0.0.0.0` stands for all IPv4 addresses, and
    /// `::` for all addresses.
    pub exempt: BTreeSet<IpAddr>,
}

impl PortTargets {
    /// Returns the containers on reachable hosts: `targets` and `standby`.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = &SocketAddr> {
        self.targets.iter().chain(&self.standby)
    }

    pub(crate) fn is_reachable(&self, target: &SocketAddr) -> bool {
        self.targets.contains(target) || self.standby.contains(target)
    }

    pub(crate) fn contains(&self, target: &SocketAddr) -> bool {
        self.is_reachable(target) || self.unreachable.contains(target)
    }
}
