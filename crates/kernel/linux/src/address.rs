//! IP addresses of links (`RTM_NEWADDR`, `RTM_DELADDR`, `RTM_GETADDR`; `linux/if_addr.h`).

use ipnet::IpNet;
use model::{Address, KernelError, Netns};
use netlink::{Batch, Message, flags, read_ip, read_u32};
use nix::libc::{
    IFA_ADDRESS, IFA_BROADCAST, IFA_F_NODAD, IFA_F_NOPREFIXROUTE, IFA_FLAGS, IFA_LOCAL, RT_SCOPE_LINK, RTM_DELADDR,
    RTM_GETADDR, RTM_NEWADDR,
};

use crate::rtnetlink::family;
use crate::sockets::Sockets;

/// Length of `struct ifaddrmsg`.
const HEADER: usize = 8;

/// Encodes `struct ifaddrmsg`. In a dump request, the family 0 and the index 0 select all families and links.
fn header(family: u8, prefix_length: u8, index: u32) -> [u8; HEADER] {
    let mut bytes = [0; HEADER];
    bytes[0] = family;
    bytes[1] = prefix_length;
    bytes[4..].copy_from_slice(&index.to_ne_bytes());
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

/// Returns the IPv4 and IPv6 addresses of one link, except for IPv6 link-local addresses.
pub(crate) fn list(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError> {
    // Kernels before 4.20 ignore the index and send the addresses of all links.
    let parse = |message: &Message<'_>| parse(message).filter(|(index, _)| *index == link).map(|(_, net)| net);
    sockets.dump(netns, "list addresses", |batch| batch.list(RTM_GETADDR, &header(0, 0, link)), parse)
}

/// Returns the IPv4 and IPv6 addresses of all links, each with the index of its link.
pub(crate) fn list_all(sockets: &mut Sockets, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError> {
    sockets.dump(netns, "list addresses", |batch| batch.list(RTM_GETADDR, &header(0, 0, 0)), parse)
}

/// Parses an address and the index of its link. Skips IPv6 link-local addresses, because the kernel creates them
/// itself.
fn parse(message: &Message<'_>) -> Option<(u32, IpNet)> {
    let (header, attributes) = message.parts(RTM_NEWADDR, HEADER)?;
    let prefix_length = header[1];
    let scope = header[3];
    let link = read_u32(&header[4..]);
    // Prefer `IFA_LOCAL`: on a point-to-point link, `IFA_ADDRESS` is the peer's address.
    let ip = read_ip(attributes.find(IFA_LOCAL).or_else(|| attributes.find(IFA_ADDRESS))?)?;
    if ip.is_ipv6() && scope == RT_SCOPE_LINK {
        return None;
    }
    Some((link, IpNet::new(ip, prefix_length).ok()?))
}
