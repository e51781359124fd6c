//! The containers of the ports that all hosts of an overlay publish.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use model::Protocol;

/// The ports by protocol and number.
pub type IngressPorts = BTreeMap<(Protocol, u16), PortTargets>;

/// The containers of an overlay that have a port of all its hosts: their addresses, with the ports there. Those of
/// containers on other hosts are ingress addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortTargets {
    /// Name of the overlay's bridge.
    pub device: String,
    /// The containers that get new connections. Without any, the port is not published.
    pub targets: BTreeSet<SocketAddr>,
    /// The containers that only keep their connections.
    pub standby: BTreeSet<SocketAddr>,
    /// The containers on unreachable hosts. Established connections wait for them.
    pub unreachable: BTreeSet<SocketAddr>,
    /// Whether a client tries again if a container refuses its TCP connection.
    pub retries: bool,
}

impl PortTargets {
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
