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
pub struct NetfilterSocket {
    socket: Netlink,
    /// Makes closing the socket fast. `None` until `drop` stores a second reference to the socket here.
    ///
    /// The slow part of closing happens when the socket's last reference is released. Because of the second reference,
    /// closing the field `socket` returns at once. When `parked` is dropped afterwards, a kernel thread releases the
    /// last reference.
    ///
    /// Rust drops fields in the order of their declaration, so this field must come after `socket`.
    parked: Option<ParkedSocket>,
}

impl NetfilterSocket {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open() -> io::Result<Self> {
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
