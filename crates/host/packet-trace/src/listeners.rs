//! Lists the sockets that wait for connections in a network namespace, and finds their processes.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use system::running::{self, RunningProcess};

use crate::namespace::Namespace;
use crate::probe::Protocol;

/// A TCP socket that listens, or a UDP socket without a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    /// The address and port to which the socket is bound.
    pub address: SocketAddr,
    /// For TCP, the number of connections that the server has not accepted yet.
    pub(crate) waiting: u32,
    inode: u64,
}

impl Namespace {
    /// Lists the listeners of both address families. ICMP has none.
    #[must_use]
    pub fn listeners(&self, protocol: Protocol) -> Vec<Listener> {
        if protocol == Protocol::Icmp {
            return Vec::new();
        }
        let sockets = self.run(|| linux::list_sockets(&protocol.to_string()).unwrap_or_default()).unwrap_or_default();
        let without_peer = sockets.into_iter().filter(|socket| !socket.has_peer());
        without_peer
            .map(|socket| Listener { address: socket.local, waiting: socket.waiting, inode: socket.inode })
            .collect()
    }
}

impl Listener {
    /// Describes a socket of which only the address is known.
    #[must_use]
    pub const fn at(address: SocketAddr) -> Self {
        Self { address, waiting: 0, inode: 0 }
    }

    /// Whether the socket's address matches a packet's destination. A socket on `::` usually also gets IPv4 packets.
    #[must_use]
    pub fn accepts(&self, destination: SocketAddr) -> bool {
        let address = self.address.ip();
        let is_wildcard = address.is_unspecified() && (address.is_ipv6() || destination.is_ipv4());
        self.address.port() == destination.port() && (is_wildcard || address == destination.ip())
    }

    /// Finds a process that has the socket open. `None` if no such process is visible.
    #[must_use]
    pub fn find_process(&self) -> Option<RunningProcess> {
        let socket = format!("socket:[{}]", self.inode);
        running::list().ok()?.find(|process| {
            let mut descriptors = fs::read_dir(process.path("fd")).into_iter().flatten().flatten();
            descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket)))
        })
    }
}
