//! Takes over the sockets and the lock of the resolver that ran before an upgrade, so that no query is lost.
//!
//! The old resolver executes the new binary with these descriptors left open. Before the new resolver binds a socket,
//! it looks here for an inherited socket with the same network namespace and address.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;

use nix::sys::socket::{SockType, getsockopt, sockopt};

use crate::forward::pending::{self, PendingQuery};

/// The lock and the sockets that the previous resolver process has left open for this one. Each socket's key is a pair:
/// the inode of its network namespace, and its local address.
#[derive(Debug, Default)]
pub(crate) struct InheritedSockets {
    /// The open directory `/run/cnm-dns`. Its flock(2) keeps a second resolver from running.
    pub(crate) lock: Option<File>,
    udp: HashMap<(u64, SocketAddr), UdpSocket>,
    tcp: HashMap<(u64, SocketAddr), TcpListener>,
    /// The unanswered queries, each with the descriptor of its UDP socket.
    pending: Vec<(RawFd, PendingQuery)>,
}

impl InheritedSockets {
    /// Takes over the `descriptors` that the previous resolver has left open. Keeps the listening sockets, the lock and
    /// the unanswered queries, and closes all other descriptors.
    pub(crate) fn new(descriptors: Vec<OwnedFd>) -> Self {
        let mut inherited = Self::default();
        for file in descriptors.into_iter().map(File::from) {
            if file.metadata().is_ok_and(|metadata| metadata.is_dir()) {
                inherited.lock = Some(file);
            } else if file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.nlink() == 0) {
                // Ignore errors: the clients repeat their queries.
                inherited.pending.extend(pending::load(file).unwrap_or_default());
            } else {
                // Ignore errors: they mean that the descriptor is not an IP socket.
                let _ = inherited.add_socket(file.into());
            }
        }
        inherited
    }

    /// Stores `socket` if it is a listening TCP socket or a UDP socket. Closes any other socket.
    fn add_socket(&mut self, socket: OwnedFd) -> io::Result<()> {
        let netns = linux::netns_of_socket(socket.as_fd())?.metadata()?.ino();
        if getsockopt(&socket, sockopt::AcceptConn)? {
            let listener = TcpListener::from(socket);
            self.tcp.insert((netns, listener.local_addr()?), listener);
        } else if getsockopt(&socket, sockopt::SockType)? == SockType::Datagram {
            let socket = UdpSocket::from(socket);
            self.udp.insert((netns, socket.local_addr()?), socket);
        }
        Ok(())
    }

    /// Whether an inherited UDP socket is bound to `address` in the calling thread's network namespace.
    pub(crate) fn has_socket_at(&self, address: SocketAddr) -> bool {
        self.current_netns().is_some_and(|netns| self.udp.contains_key(&(netns, address)))
    }

    /// Removes and returns the inherited UDP socket that is bound to `address` in this thread's network namespace.
    pub(crate) fn take_udp(&mut self, address: SocketAddr) -> Option<UdpSocket> {
        self.udp.remove(&(self.current_netns()?, address))
    }

    /// Removes and returns the unanswered queries of an inherited UDP socket.
    pub(crate) fn take_pending(&mut self, socket: RawFd) -> Vec<PendingQuery> {
        self.pending.extract_if(.., |(descriptor, _)| *descriptor == socket).map(|(_, query)| query).collect()
    }

    /// Removes and returns the inherited TCP socket that is bound to `address` in this thread's network namespace.
    pub(crate) fn take_tcp(&mut self, address: SocketAddr) -> Option<TcpListener> {
        self.tcp.remove(&(self.current_netns()?, address))
    }

    /// Returns the inode of the calling thread's network namespace, for looking up an inherited socket. If no inherited
    /// socket is left, skips the stat(2) and returns `None`.
    fn current_netns(&self) -> Option<u64> {
        if self.udp.is_empty() && self.tcp.is_empty() {
            return None;
        }
        fs::metadata("/proc/thread-self/ns/net").ok().map(|metadata| metadata.ino())
    }
}
