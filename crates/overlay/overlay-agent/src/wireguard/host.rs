//! The settings that hosts advertise so that other hosts can add them as WireGuard peers.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use wireguard::PublicKey;

use super::key::Fingerprint;
use crate::host::HostId;

/// A host's WireGuard settings, which it advertises by gossip so that other hosts can connect to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tunnel {
    /// The public key of the host's WireGuard device.
    pub(crate) public_key: PublicKey,
    /// The host's underlay address and WireGuard port. If the host is behind NAT, other hosts see a different endpoint.
    pub(crate) endpoint: SocketAddr,
    /// The fingerprints of the host's cluster keys.
    pub(crate) keys: Vec<Fingerprint>,
    /// The public addresses of the host's peers behind NAT. For each such peer, the map has the source address and port
    /// with which the peer's packets arrive.
    ///
    /// Only seeds advertise this map. If every host did, the gossip would grow quadratically with the number of hosts.
    #[serde(default, rename = "heard")]
    pub(crate) observed: BTreeMap<HostId, SocketAddr>,
    /// The id of the host's relay: another host that forwards the packets for peers that the host cannot reach
    /// directly.
    pub(crate) relay: Option<HostId>,
}

/// What this host knows about another host that advertises WireGuard settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelHost {
    pub(crate) id: HostId,
    pub(crate) tunnel: Tunnel,
    pub(crate) is_behind_nat: bool,
    /// The public address of a seed that is behind NAT, as most cloud machines are. This is the address by which the
    /// agent's setting `seeds` lists the host. `None` for all other hosts.
    pub(crate) public_address: Option<IpAddr>,
    /// Whether the other host has an encrypted network in common with this host.
    pub(crate) shares_encrypted_network: bool,
}
