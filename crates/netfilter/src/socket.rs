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
    /// `None` until `drop` stores a second reference to the socket here.
    ///
    /// Closing a socket is slow only for its last reference. While this second reference exists, closing `socket`
    /// therefore returns at once. Dropping this field then leaves the slow, final close to a kernel thread.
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
