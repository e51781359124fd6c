//! Defines a host's id and addresses.
//!
//! The WireGuard address is the IPv6 address of the host's WireGuard device. It consists of a fixed /64 prefix and the
//! host's id.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The random id that a host chooses once, and keeps when its address changes.
pub type HostId = u64;

/// The prefix of all WireGuard addresses: a /64 of the unique local addresses (RFC 4193), the same in all clusters.
const PREFIX: u128 = 0xfd63_6e6d << 96;

/// Returns a host's WireGuard address.
pub(crate) fn wireguard_address(host: HostId) -> Ipv6Addr {
    Ipv6Addr::from_bits(PREFIX | u128::from(host))
}

/// Whether an address is a host's WireGuard address.
pub(crate) fn is_wireguard_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.to_bits() >> 64 == PREFIX >> 64)
}

/// The addresses of this host's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnAddresses {
    /// The host's underlay address, outside of the WireGuard tunnels, and the agent's UDP port.
    pub underlay: SocketAddr,
    /// The host's WireGuard address. `None` if the host has no WireGuard.
    pub tunnel: Option<IpAddr>,
    /// Whether the host is behind NAT.
    pub is_behind_nat: bool,
}

impl From<SocketAddr> for OwnAddresses {
    fn from(underlay: SocketAddr) -> Self {
        Self { underlay, tunnel: None, is_behind_nat: false }
    }
}

impl OwnAddresses {
    /// Returns the address by which the other agents know this agent. Behind NAT, that is the WireGuard address,
    /// because the underlay address is unreachable.
    pub(crate) fn advertised(&self) -> SocketAddr {
        match self.tunnel {
            Some(tunnel) if self.is_behind_nat => SocketAddr::new(tunnel, self.underlay.port()),
            _ => SocketAddr::new(self.underlay.ip(), self.underlay.port()),
        }
    }
}
