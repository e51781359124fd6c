//! Reports that the addresses of a network namespace have changed.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use netlink::Netlink;
use nix::libc::{RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR};

/// Opens a non-blocking socket that receives a datagram whenever an address is added or deleted, in the network
/// namespace of the calling thread. The socket keeps that namespace alive.
pub fn open_address_monitor() -> io::Result<OwnedFd> {
    let mut netlink = Netlink::open(netlink::ROUTE)?;
    netlink.join(RTNLGRP_IPV4_IFADDR)?;
    netlink.socket().add_membership(RTNLGRP_IPV6_IFADDR)?;
    netlink.socket().set_non_blocking(true)?;
    netlink.socket().as_fd().try_clone_to_owned()
}
