//! Reads the addresses and routes of a host link that the kernel would not create again in another namespace.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{KernelError, LinkNetwork, Netns, Route};
use netlink::{Batch, Message, read_ip, read_u32};
use nix::libc::{
    IFA_ADDRESS, IFA_F_PERMANENT, IFA_LOCAL, RT_SCOPE_UNIVERSE, RT_TABLE_LOCAL, RTM_GETADDR, RTM_GETROUTE, RTM_NEWADDR,
    RTM_NEWROUTE, RTPROT_KERNEL,
};

use crate::route;
use crate::rtnetlink::offset;
use crate::sockets::Sockets;

/// Length of `struct ifaddrmsg`.
const ADDRESS_HEADER: usize = 8;
/// The label of a route from a router advertisement.
const RTPROT_RA: u8 = 9;

pub(crate) fn read(sockets: &mut Sockets, link: u32) -> Result<LinkNetwork, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETADDR, &[0; ADDRESS_HEADER]);
    let addresses = sockets.dump(Netns::Host, "list addresses", request, |message| parse_address(message, link))?;
    let request = |batch: &mut Batch| batch.list(RTM_GETROUTE, &[0; route::HEADER]);
    let routes = sockets.dump(Netns::Host, "list routes", request, |message| parse_routes(message, link))?;
    Ok(LinkNetwork { addresses, routes })
}

fn parse_address(message: &Message<'_>, link: u32) -> Option<IpNet> {
    let (header, attributes) = message.parts(RTM_NEWADDR, ADDRESS_HEADER)?;
    let [_family, prefix_length, flags, scope, ..] = *header else { return None };
    let ip = read_ip(attributes.find(IFA_LOCAL).or_else(|| attributes.find(IFA_ADDRESS))?)?;
    let expires = ip.is_ipv6() && u32::from(flags) & IFA_F_PERMANENT == 0;
    if read_u32(&header[4..]) != link || scope != RT_SCOPE_UNIVERSE || expires {
        return None;
    }
    IpNet::new(ip, prefix_length).ok()
}

fn parse_routes(message: &Message<'_>, link: u32) -> Vec<Route> {
    let Some((header, _)) = message.parts(RTM_NEWROUTE, route::HEADER) else { return Vec::new() };
    if [RTPROT_KERNEL, RTPROT_RA].contains(&header[offset::PROTOCOL]) || header[offset::TABLE] == RT_TABLE_LOCAL {
        return Vec::new();
    }
    let mut routes = route::parse_routes(message, link);
    routes.retain(|route| !matches!(route.dst.addr(), IpAddr::V6(dst) if dst.is_unicast_link_local()));
    routes
}
