//! What two processes exchange before their first message: the payload of a datagram without a message.
//!
//! Agents of 1d1cf5d send no payload there, and ignore it.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::datagram::{NEWEST_VERSION, OLDEST_VERSION};

/// The introduction of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The newest version of the datagrams that it can read.
    pub(super) version: u8,
    /// Where it expects datagrams. If they arrive from another address, the host is behind NAT.
    pub(super) address: SocketAddr,
    /// From where the datagrams of the receiver arrive, if any has. Otherwise, a host behind NAT would not know that it
    /// is.
    #[serde(default)]
    pub(super) seen: Option<SocketAddr>,
}

impl Hello {
    pub(super) fn new(address: SocketAddr, seen: Option<SocketAddr>) -> Self {
        Self { version: NEWEST_VERSION, address, seen }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(payload).ok()
    }

    /// The newest version of the datagrams that both processes can read.
    pub(super) fn common_version(&self) -> u8 {
        self.version.clamp(OLDEST_VERSION, NEWEST_VERSION)
    }
}
