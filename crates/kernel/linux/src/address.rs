//! IP addresses of links (`RTM_NEWADDR`, `RTM_DELADDR`, `RTM_GETADDR`; `linux/if_addr.h`).

mod wait;

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsRawFd;

use ipnet::IpNet;
use model::{Address, KernelError, Netns};
use netlink::{Batch, Message, flags, read_ip, read_u32};
use nix::libc::{
    self, IFA_ADDRESS, IFA_BROADCAST, IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_NODAD, IFA_F_NOPREFIXROUTE,
    IFA_F_PERMANENT, IFA_F_TEMPORARY, IFA_F_TENTATIVE, IFA_FLAGS, IFA_LOCAL, RT_SCOPE_LINK, RT_SCOPE_UNIVERSE,
    RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR,
};

pub(crate) use self::wait::wait_for;
use crate::rtnetlink::{family, link_header};
use crate::sockets::{Sockets, set_option};

/// Length of `struct ifaddrmsg`.
const HEADER: usize = 8;
/// The attribute that selects another network namespace by its netns ID, since Linux 4.20.
const IFA_TARGET_NETNSID: u16 = 10;

/// Encodes `struct ifaddrmsg`. In a dump request, the family 0 and the index 0 select all families and links.
fn header(family: u8, prefix_length: u8, index: u32) -> [u8; HEADER] {
    let mut bytes = link_header(family, index);
    bytes[1] = prefix_length;
    bytes
}

/// Appends the part that `RTM_NEWADDR` and `RTM_DELADDR` messages share: the header and the address `net`.
fn message(batch: &mut Batch, kind: u16, flags: u16, index: u32, net: IpNet) {
    batch.message(kind, flags::ACK | flags, &header(family(net.addr()), net.prefix_len(), index));
    batch.ip(IFA_LOCAL, net.addr());
    batch.ip(IFA_ADDRESS, net.addr());
}

/// Adds an address to the link `index`. The kernel refuses it with `EEXIST` if the link has it already.
pub(crate) fn add(batch: &mut Batch, index: u32, address: &Address) {
    message(batch, RTM_NEWADDR, flags::CREATE | flags::EXCL, index, address.net);
    // Set the broadcast address, because the kernel does not set it by itself. A /31 or /32 subnet has no broadcast
    // address.
    if let IpNet::V4(v4) = address.net
        && v4.prefix_len() < 31
    {
        batch.attribute(IFA_BROADCAST, &v4.broadcast().octets());
    }
    let nodad = if address.nodad && address.net.addr().is_ipv6() { IFA_F_NODAD } else { 0 };
    let noprefixroute = if address.noprefixroute { IFA_F_NOPREFIXROUTE } else { 0 };
    batch.nonzero_u32(IFA_FLAGS, nodad | noprefixroute);
}

pub(crate) fn delete(batch: &mut Batch, index: u32, address: &Address) {
    message(batch, RTM_DELADDR, 0, index, address.net);
}

/// Returns the IPv4 and IPv6 addresses of one link, in the order of [`list_all`].
pub(crate) fn list(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError> {
    let addresses = dump(sockets, netns, link)?.into_iter();
    // Kernels before 4.20 ignore the index and send the addresses of all links.
    Ok(addresses.filter(|address| address.link == link).map(|address| address.net).collect())
}

/// Returns the IPv4 and IPv6 addresses of all links, each with the index of its link. The most stable come first.
pub(crate) fn list_all(sockets: &mut Sockets, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError> {
    Ok(dump(sockets, netns, 0)?.into_iter().map(|address| (address.link, address.net)).collect())
}

/// Returns the global addresses of a host link that the kernel would not create again in another namespace, in the
/// kernel's order.
pub(crate) fn list_configured(sockets: &mut Sockets, link: u32) -> Result<Vec<IpNet>, KernelError> {
    let parse_configured = |message: &Message<'_>| {
        let address = parse(message)?;
        let expires = address.net.addr().is_ipv6() && address.ipv6_flags & IFA_F_PERMANENT == 0;
        (address.link == link && address.scope == RT_SCOPE_UNIVERSE && !expires).then_some(address.net)
    };
    sockets.dump(Netns::Host, "list addresses", |batch| batch.list(RTM_GETADDR, &header(0, 0, 0)), parse_configured)
}

/// Returns the permanent addresses in the network namespace `netns_id`, each with the index of its link. Addresses from
/// SLAAC are not permanent. The list is empty if the namespace is gone, or can never be listed.
pub(crate) fn list_in_other_netns(sockets: &mut Sockets, netns_id: i32) -> Result<Vec<(u32, IpAddr)>, KernelError> {
    let request = |batch: &mut Batch| {
        batch.list(RTM_GETADDR, &header(0, 0, 0));
        batch.u32(IFA_TARGET_NETNSID, netns_id.cast_unsigned());
    };
    let parse_permanent = |message: &Message<'_>| {
        let (header, attributes) = message.parts(RTM_NEWADDR, HEADER)?;
        // A kernel that does not know the attribute lists the host's addresses, and does not repeat the attribute.
        attributes.find(IFA_TARGET_NETNSID)?;
        let is_permanent = u32::from(header[2]) & IFA_F_PERMANENT != 0;
        let address = parse(message)?;
        is_permanent.then_some((address.link, address.net.addr()))
    };
    match sockets.dump(Netns::Host, &format!("list the addresses of namespace {netns_id}"), request, parse_permanent) {
        Err(error) if !error.is_temporary() => Ok(Vec::new()),
        addresses => addresses,
    }
}

/// The flags that make an IPv6 address a poor choice for the host's address, the worst first.
const UNSTABLE_FLAGS: [u32; 4] = [IFA_F_DADFAILED, IFA_F_TEMPORARY, IFA_F_DEPRECATED, IFA_F_TENTATIVE];

#[derive(PartialEq)]
struct ListedAddress {
    link: u32,
    net: IpNet,
    scope: u8,
    /// The `IFA_F_…` flags of an IPv6 address. 0 for IPv4, where the bit of `IFA_F_TEMPORARY` has another meaning.
    ipv6_flags: u32,
}

fn dump(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<ListedAddress>, KernelError> {
    let mut addresses: Vec<ListedAddress> =
        sockets.dump(netns, "list addresses", |batch| batch.list(RTM_GETADDR, &header(0, 0, link)), parse)?;
    // The kernel lists the newest IPv6 address first, which is often a temporary one.
    addresses.sort_by_key(|address| UNSTABLE_FLAGS.map(|flag| address.ipv6_flags & flag != 0));
    Ok(addresses)
}

/// Makes the kernel choose a stable source address for an IPv6 socket, even if the host prefers temporary addresses
/// (`use_tempaddr` 2). Call it before the socket is connected.
pub fn prefer_stable_source(socket: &impl AsRawFd) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, &libc::IPV6_PREFER_SRC_PUBLIC)
}

/// Returns the address at which `peer` should reach the calling thread's network namespace: the source address of the
/// route to `peer`, but no temporary address if there is a stable one. Fails if there is no route.
pub fn stable_source(peer: IpAddr) -> io::Result<IpAddr> {
    /// Any port would do for a route lookup.
    const DISCARD_PORT: u16 = 9;
    let any = if peer.is_ipv6() { IpAddr::from([0u8; 16]) } else { IpAddr::from([0u8; 4]) };
    let socket = UdpSocket::bind((any, 0))?;
    if peer.is_ipv6() {
        prefer_stable_source(&socket)?;
    }
    // connect(2) on a UDP socket makes the kernel choose a route and a source address, without sending a packet.
    socket.connect((peer, DISCARD_PORT))?;
    Ok(socket.local_addr()?.ip())
}

/// Parses an address. Skips IPv6 link-local addresses, because the kernel creates them itself.
fn parse(message: &Message<'_>) -> Option<ListedAddress> {
    let (header, attributes) = message.parts(RTM_NEWADDR, HEADER)?;
    let prefix_length = header[1];
    let scope = header[3];
    let link = read_u32(&header[4..]);
    // Prefer `IFA_LOCAL`: on a point-to-point link, `IFA_ADDRESS` is the peer's address.
    let ip = read_ip(attributes.find(IFA_LOCAL).or_else(|| attributes.find(IFA_ADDRESS))?)?;
    if ip.is_ipv6() && scope == RT_SCOPE_LINK {
        return None;
    }
    let ipv6_flags = if ip.is_ipv6() { header[2].into() } else { 0 };
    Some(ListedAddress { link, net: IpNet::new(ip, prefix_length).ok()?, scope, ipv6_flags })
}
