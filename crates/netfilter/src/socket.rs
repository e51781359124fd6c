//! The netlink socket for nf_tables and connection tracking.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;

use netlink::Netlink;
use system::grace_period::ParkedSocket;

/// A netfilter socket that a kernel thread closes in the background after it is dropped ([`ParkedSocket`]).
///
/// A plain close(2) would block for an RCU grace period if any process has just deleted something in nf_tables.
#[derive(Debug)]
pub(crate) struct NetfilterSocket {
    socket: Netlink,
    /// A second reference to the socket, which `drop` creates. Only closing the last reference is slow. So closing
    /// `socket` returns at once, and a kernel thread later closes this reference.
    ///
    /// Rust drops fields in the order of their declaration, so this field must come after `socket`.
    parked: Option<ParkedSocket>,
}

impl NetfilterSocket {
    /// Opens a socket in the network namespace of the calling thread.
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self { socket: Netlink::open(netlink::NETFILTER)?, parked: None })
    }
}

impl Drop for NetfilterSocket {
    fn drop(&mut self) {
        self.parked = ParkedSocket::new(self.socket.socket().as_fd());
    }
}

impl Deref for NetfilterSocket {
    type Target = Netlink;

    fn deref(&self) -> &Netlink {
        &self.socket
    }
}

impl DerefMut for NetfilterSocket {
    fn deref_mut(&mut self) -> &mut Netlink {
        &mut self.socket
    }
}
