//! The netlink socket for nf_tables and connection tracking.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;

use netlink::Netlink;
use system::grace_period::ParkedSocket;

/// A netfilter socket whose drop leaves the final close to the kernel's garbage collector ([`ParkedSocket`]). A plain
/// close would wait for an RCU grace period if any process has just deleted something in nf_tables.
#[derive(Debug)]
pub(crate) struct NetfilterSocket {
    socket: Netlink,
    /// A second reference to the socket, which `drop` creates. Releasing the last reference is the slow step. Fields
    /// are dropped in order, so this field must come after `socket`.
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
