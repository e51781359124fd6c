//! The netlink socket for nf_tables and connection tracking.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;

use netlink::Netlink;
use system::grace_period::ParkedSocket;

/// A netfilter socket. After any process has deleted something in nf_tables, closing one waits for a grace period. So
/// it is parked.
#[derive(Debug)]
pub(crate) struct NetfilterSocket {
    socket: Netlink,
    /// Set at the end. It is dropped after the socket.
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
