//! The handshake that two agents exchange before their first gossip message. With it, they agree on a version of the
//! datagram format, and detect NAT between them.
//!
//! A datagram with `parts == 0` is a handshake, and its payload is a [`Hello`] in JSON.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::datagram::{NEWEST_VERSION, OLDEST_VERSION};

/// The handshake by which an agent process introduces itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The highest version of the datagram format that the sender supports.
    pub(super) version: u8,
    /// The sender's advertised address. If its datagrams arrive from another address, the sender is behind NAT.
    pub(super) address: SocketAddr,
    /// The receiver's address as the sender sees it. The receiver compares it with its own address to detect NAT.
    /// `None` until the sender has got a datagram from the receiver.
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

    /// Returns the newest version of the datagram format that both this agent and the handshake's sender can read.
    pub(super) fn common_version(&self) -> u8 {
        self.version.clamp(OLDEST_VERSION, NEWEST_VERSION)
    }
}
