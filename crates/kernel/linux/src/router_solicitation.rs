//! Sends an IPv6 router solicitation, which asks the routers on a link to send their advertisements.
//!
//! `cnm repair` sends one after it has configured an uplink to accept router advertisements. The host then gets its
//! IPv6 routes at once.

use std::io;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket, sockopt,
};

/// Sends a router solicitation (RFC 4861) on the link with this index. The kernel sends solicitations only when a link
/// comes up, and routers may wait half an hour between two advertisements.
///
/// # Errors
/// Without `CAP_NET_RAW`, or if the link has no link-local address yet.
pub fn solicit_routers(link: u32) -> io::Result<()> {
    const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
    /// An ICMPv6 router solicitation (type 133). The kernel fills in the checksum.
    const SOLICITATION: [u8; 8] = [133, 0, 0, 0, 0, 0, 0, 0];
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    // Routers ignore a solicitation whose hop limit is not 255.
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;

    let routers = SockaddrIn6::from(SocketAddrV6::new(ALL_ROUTERS, 0, 0, link));
    sendto(socket.as_raw_fd(), &SOLICITATION, &routers, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}
