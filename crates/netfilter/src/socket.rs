//! The netlink socket for nf_tables and connection tracking.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;

use netlink::Netlink;
use system::grace_period::ParkedSocket;

/// A netfilter socket that becomes a [`ParkedSocket`] when it is dropped. A plain close would wait for an RCU grace
/// period if any process has just deleted something in nf_tables.
#[derive(Debug)]
pub(crate) struct NetfilterSocket {
    socket: Netlink,
    /// Set by `drop`. This field must come after `socket`, so that it is dropped later.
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
