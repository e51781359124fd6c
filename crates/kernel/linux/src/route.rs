//! Adds, deletes, lists and looks up routes through rtnetlink (`RTM_NEWROUTE`, `RTM_DELROUTE` and `RTM_GETROUTE` in
//! `linux/rtnetlink.h`).
//!
//! An `unreachable` route has no output link, so the index 0 stands for such a route.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use model::{DefaultRoute, Family, KernelError, Netns, Route, RouteLookup};
use netlink::{Attributes, Batch, Message, Netlink, Refusal, flags, read_ip, read_u16, read_u32, refused};
use nix::errno::Errno;
use nix::libc::{
    RT_TABLE_LOCAL, RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_MULTIPATH, RTA_OIF, RTA_PREFSRC,
    RTA_PRIORITY, RTA_TABLE, RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE, RTN_LOCAL, RTN_UNICAST, RTN_UNREACHABLE,
    RTPROT_BOOT, RTPROT_KERNEL, RTPROT_UNSPEC,
};

use crate::rtnetlink::{AF_INET, AF_INET6, family, offset, read_table};
use crate::sockets::Sockets;

/// Length of `struct rtmsg`.
pub(crate) const HEADER: usize = 12;
/// Length of `struct rtnexthop`.
const NEXT_HOP_HEADER: usize = 8;
/// Makes a route lookup return the matching table entry. The crate libc lacks this flag for musl.
pub(crate) const RTM_F_FIB_MATCH: u32 = 0x2000;
const RTNH_F_ONLINK: u8 = 4;
const RTAX_LOCK: u16 = 1;
const RTAX_MTU: u16 = 2;
const RTAX_ADVMSS: u16 = 8;
/// The bit of `RTAX_LOCK` for the MTU.
pub(crate) const LOCKED_MTU: u32 = 1 << RTAX_MTU;
/// The label of a route from a router advertisement.
const RTPROT_RA: u8 = 9;

/// The IPv4 dummy address (RFC 7600).
const IPV4_DUMMY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8));
/// The first address of 2000::/3, the global unicast addresses.
const FIRST_GLOBAL_IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0));

/// Returns an address that normally matches only the default route, so that a lookup finds that route.
#[must_use]
pub const fn outside_address(family: Family) -> IpAddr {
    if family.is_v6() { FIRST_GLOBAL_IPV6 } else { IPV4_DUMMY }
}

/// Adds a route. `locks` has a bit for each metric that the kernel must not change.
pub(crate) fn add(batch: &mut Batch, route: &Route, locks: u32) {
    route_message(batch, RTM_NEWROUTE, flags::CREATE, route);
    if let Some(source) = route.source {
        batch.ip(RTA_PREFSRC, source);
    }
    if route.mtu != 0 || route.advmss != 0 {
        batch.nest(RTA_METRICS, |metrics| {
            metrics.nonzero_u32(RTAX_MTU, route.mtu);
            metrics.nonzero_u32(RTAX_ADVMSS, route.advmss);
            metrics.nonzero_u32(RTAX_LOCK, locks);
        });
    }
}

pub(crate) fn delete(batch: &mut Batch, route: &Route) {
    route_message(batch, RTM_DELROUTE, 0, route);
}

/// Appends a netlink message of the type `kind` to `batch`, with the attributes that identify `route`. The caller may
/// append more attributes.
fn route_message(batch: &mut Batch, kind: u16, flags: u16, route: &Route) {
    let dst = route.dst.trunc();
    // The header has 8 bits for the table. The attribute RTA_TABLE carries larger table numbers.
    let table = route.table.map_or(Some(RT_TABLE_MAIN), |table| u8::try_from(table).ok());
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(dst.addr());
    header[offset::DST_LEN] = dst.prefix_len();
    header[offset::TABLE] = table.unwrap_or(0);
    // A deletion uses RTPROT_UNSPEC, which matches a route of any protocol, including a route of the kernel or of a
    // routing daemon.
    header[offset::PROTOCOL] = match kind {
        // Label `unreachable` routes (link 0) as `proto kernel`. Otherwise systemd-networkd deletes them as foreign
        // routes.
        RTM_NEWROUTE if route.link == 0 => RTPROT_KERNEL,
        RTM_NEWROUTE => RTPROT_BOOT,
        _ => RTPROT_UNSPEC,
    };
    header[offset::SCOPE] = route.scope.unwrap_or(0);
    header[offset::TYPE] = type_of(route.link);
    if route.onlink {
        header[offset::FLAGS..].copy_from_slice(&u32::from(RTNH_F_ONLINK).to_ne_bytes());
    }

    batch.message(kind, flags::ACK | flags, &header);
    if dst.prefix_len() > 0 {
        batch.ip(RTA_DST, dst.addr());
    }
    if let Some(gateway) = route.gateway {
        batch.ip(RTA_GATEWAY, gateway);
    }
    batch.nonzero_u32(RTA_OIF, route.link);
    batch.nonzero_u32(RTA_PRIORITY, route.priority);
    if let Some(table) = route.table.filter(|&table| table > 255) {
        batch.u32(RTA_TABLE, table);
    }
}

/// Returns the type of a route whose output link has the interface index `link`.
const fn type_of(link: u32) -> u8 {
    if link == 0 { RTN_UNREACHABLE } else { RTN_UNICAST }
}

/// The errors with which the kernel answers a lookup if there is no route.
/// `EACCES` comes from a `prohibit` route or rule.
const NO_ROUTE: [Errno; 4] = [Errno::ENETUNREACH, Errno::EHOSTUNREACH, Errno::ESRCH, Errno::EACCES];

/// Returns the route by which a network namespace sends packets to an address. `None` if it has no such route.
pub(crate) fn lookup(sockets: &mut Sockets, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError> {
    let what = || format!("look up the route to {to} {netns}");
    sockets.get(netns, &what, &NO_ROUTE, |batch| request_lookup(batch, to), parse_lookup)
}

/// Like [`lookup`], but only among the routes of one link. If the link is in a VRF, the VRF's table is used.
pub(crate) fn lookup_on_link(
    sockets: &mut Sockets,
    netns: Netns,
    link: u32,
    to: Ipv6Addr,
) -> Result<Option<RouteLookup>, KernelError> {
    let what = || format!("look up the route to {to} on link {link} {netns}");
    let request = |batch: &mut Batch| {
        request_lookup(batch, to.into());
        batch.u32(RTA_OIF, link);
    };
    sockets.get(netns, &what, &NO_ROUTE, request, parse_lookup)
}

/// Returns the index of the host's link with the IPv4 default route, or else with the IPv6 default route.
pub(crate) fn uplink(sockets: &mut Sockets) -> Result<Option<u32>, KernelError> {
    let route = match lookup(sockets, Netns::Host, IPV4_DUMMY)? {
        None => lookup(sockets, Netns::Host, FIRST_GLOBAL_IPV6)?,
        route => route,
    };
    Ok(route.map(|route| route.link))
}

/// Whether an address belongs to the network namespace of the calling thread. Broadcast and multicast addresses do not.
pub fn is_own_address(address: IpAddr) -> Result<bool, KernelError> {
    let failed = |error: std::io::Error| KernelError::io(format!("look up the route to {address}"), &error);
    let mut socket = Netlink::open(netlink::ROUTE).map_err(failed)?;
    let mut batch = socket.batch();
    request_lookup(&mut batch, address);
    match socket.ask(&batch, parse_lookup).map_err(failed)? {
        Ok(route) => Ok(route.is_some_and(|route| route.local)),
        Err(refusal) => ignore_missing_route(address, refusal).map(|()| false),
    }
}

/// Ignores the kernel's refusal of a route lookup, which means that there is no route to `address`. Fails if the
/// refusal is temporary.
fn ignore_missing_route(address: IpAddr, refusal: Refusal) -> Result<(), KernelError> {
    let error = refused(format!("look up the route to {address}"), refusal);
    if error.is_temporary() { Err(error) } else { Ok(()) }
}

/// Checks whether the host or its default gateway uses `address`, in which case a container on the host's LAN must not
/// get that address. Returns who uses the address, as words for an error message: "the host" or "the host's router".
pub fn find_lan_user(address: IpAddr) -> Result<Option<&'static str>, KernelError> {
    let failed = |error: std::io::Error| KernelError::io(format!("look up the route to {address}"), &error);
    let outside = outside_address(Family::of(address));
    let mut socket = Netlink::open(netlink::ROUTE).map_err(failed)?;
    let mut batch = socket.batch();
    // The route to `address` is local if the host has that address. The route to `outside` is the default route, which
    // names the default gateway.
    for to in [address, outside] {
        request_lookup(&mut batch, to);
        batch.add_flags(flags::ACK);
    }

    let mut lan_user = None;
    let read_reply = |message: Message<'_>| match parse_lookup(&message) {
        Some(route) if route.local => lan_user = Some("the host"),
        Some(route) if route.gateway == Some(address) => lan_user = Some("the host's router"),
        _ => {}
    };
    for reply in socket.exchange(&batch, read_reply).map_err(failed)? {
        reply.or_else(|refusal| ignore_missing_route(address, refusal))?;
    }
    Ok(lan_user)
}

/// Appends a request for the route to the address `to`, like `ip route get fibmatch ADDRESS`.
fn request_lookup(batch: &mut Batch, to: IpAddr) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(to);
    header[offset::DST_LEN] = if to.is_ipv4() { 32 } else { 128 };
    // Ask for the matching entry of the routing table. For one of the host's own addresses, this entry names the link
    // that has the address. Without the flag, the kernel would report the link `lo` for all such addresses.
    header[offset::FLAGS..].copy_from_slice(&RTM_F_FIB_MATCH.to_ne_bytes());
    batch.message(RTM_GETROUTE, 0, &header);
    batch.ip(RTA_DST, to);
}

/// Whether a notification announces the local route of the address `ip` on the link `link`.
pub(crate) fn is_local_route_of(message: &Message<'_>, link: u32, ip: Ipv6Addr) -> bool {
    let destination = message.parts(RTM_NEWROUTE, HEADER).and_then(|(_, attributes)| attributes.find(RTA_DST));
    destination.and_then(read_ip) == Some(ip.into())
        && parse_lookup(message).is_some_and(|route| route.local && route.link == link)
}

fn parse_lookup(message: &Message<'_>) -> Option<RouteLookup> {
    let (header, attributes) = message.parts(RTM_NEWROUTE, HEADER)?;
    let mut next_hops = next_hops(header, attributes).into_iter();
    let NextHop { link, gateway, .. } = next_hops.next().unwrap_or_default();
    Some(RouteLookup {
        local: header[offset::TYPE] == RTN_LOCAL,
        link,
        gateway,
        others: next_hops.map(|hop| hop.link).collect(),
        mtu: attributes.nested(RTA_METRICS).find(RTAX_MTU).map_or(0, read_u32),
    })
}

/// Returns the IPv4 and IPv6 routes through the link with the interface index `link`, from all tables except `local`.
/// If `link` is 0 (no link), returns the `unreachable` routes instead.
pub(crate) fn list(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
    let mut routes = list_with_local_table(sockets, netns, link)?;
    routes.retain(|route| route.table != Some(RT_TABLE_LOCAL.into()));
    Ok(routes)
}

/// Like [`list`], but includes the unicast routes of the table `local`.
pub(crate) fn list_with_local_table(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
    let request = |batch: &mut Batch| {
        let mut header = [0; HEADER];
        header[offset::TYPE] = type_of(link);
        batch.list(RTM_GETROUTE, &header);
        batch.nonzero_u32(RTA_OIF, link);
    };
    sockets.dump(netns, "list routes", request, |message| parse_routes(message, link))
}

/// Returns the routes of a host link that the kernel would not create again in another namespace.
pub(crate) fn list_configured(sockets: &mut Sockets, link: u32) -> Result<Vec<Route>, KernelError> {
    let parse_configured = |message: &Message<'_>| {
        let Some((header, _)) = message.parts(RTM_NEWROUTE, HEADER) else { return Vec::new() };
        if [RTPROT_KERNEL, RTPROT_RA].contains(&header[offset::PROTOCOL]) || header[offset::TABLE] == RT_TABLE_LOCAL {
            return Vec::new();
        }
        let mut routes = parse_routes(message, link);
        routes.retain(|route| !matches!(route.dst.addr(), IpAddr::V6(dst) if dst.is_unicast_link_local()));
        routes
    };
    sockets.dump(Netns::Host, "list routes", |batch| batch.list(RTM_GETROUTE, &[0; HEADER]), parse_configured)
}

/// Returns the default routes of the main table, IPv4 first. A route with several next hops is returned once for each
/// of them.
pub(crate) fn list_default(sockets: &mut Sockets, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError> {
    let mut header = [0; HEADER];
    header[offset::TABLE] = RT_TABLE_MAIN;
    sockets.dump(netns, "list routes", |batch| batch.list(RTM_GETROUTE, &header), parse_default)
}

/// Parses a default route of the main table. Returns one value for each next hop, and none for other routes.
fn parse_default(message: &Message<'_>) -> Vec<DefaultRoute> {
    let Some((header, attributes)) = message.parts(RTM_NEWROUTE, HEADER) else { return Vec::new() };
    if header[offset::DST_LEN] != 0 || header[offset::TABLE] != RT_TABLE_MAIN || header[offset::TYPE] != RTN_UNICAST {
        return Vec::new();
    }
    let family = if header[offset::FAMILY] == AF_INET6 { Family::V6 } else { Family::V4 };
    let priority = attributes.find(RTA_PRIORITY).map_or(0, read_u32);
    let next_hops = next_hops(header, attributes).into_iter().filter(|hop| hop.link != 0);
    next_hops.map(|NextHop { link, gateway, .. }| DefaultRoute { link, gateway, family, priority }).collect()
}

/// Parses one message of a route dump. Returns a `Route` for each next hop whose output link has the interface index
/// `index`.
fn parse_routes(message: &Message<'_>, index: u32) -> Vec<Route> {
    let Some((header, attributes)) = message.parts(RTM_NEWROUTE, HEADER) else { return Vec::new() };
    let family = header[offset::FAMILY];
    let prefix_length = header[offset::DST_LEN];
    let scope = header[offset::SCOPE];
    let unspecified = match family {
        AF_INET => IpAddr::from([0u8; 4]),
        AF_INET6 => IpAddr::from([0u8; 16]),
        // A dump of all families also has the routes of MPLS and of multicast.
        _ => return Vec::new(),
    };
    let dst = attributes.find(RTA_DST).and_then(read_ip).unwrap_or(unspecified);
    let table = read_table(header, attributes);
    let Ok(dst) = IpNet::new(dst, prefix_length) else { return Vec::new() };
    if header[offset::TYPE] != type_of(index) {
        return Vec::new();
    }

    let metrics = attributes.nested(RTA_METRICS);
    // For an IPv6 `unreachable` route, the kernel reports `lo` as the link. So use an empty next hop instead of the
    // reported one.
    let next_hops = if index == 0 { vec![NextHop::default()] } else { next_hops(header, attributes) };
    next_hops
        .into_iter()
        .filter(|hop| hop.link == index)
        .map(|NextHop { link, gateway, onlink }| Route {
            dst,
            gateway,
            onlink,
            source: attributes.find(RTA_PREFSRC).and_then(read_ip),
            link,
            priority: attributes.find(RTA_PRIORITY).map_or(0, read_u32),
            table: Some(table),
            scope: Some(scope),
            mtu: metrics.find(RTAX_MTU).map_or(0, read_u32),
            advmss: metrics.find(RTAX_ADVMSS).map_or(0, read_u32),
        })
        .collect()
}

#[derive(Default)]
pub(crate) struct NextHop {
    /// The interface index of the output link.
    pub(crate) link: u32,
    pub(crate) gateway: Option<IpAddr>,
    onlink: bool,
}

pub(crate) fn next_hops(header: &[u8], attributes: Attributes<'_>) -> Vec<NextHop> {
    let Some(mut rest) = attributes.find(RTA_MULTIPATH) else {
        let link = attributes.find(RTA_OIF).map_or(0, read_u32);
        let onlink = read_u32(&header[offset::FLAGS..]) & u32::from(RTNH_F_ONLINK) != 0;
        return vec![NextHop { link, gateway: attributes.find(RTA_GATEWAY).and_then(read_ip), onlink }];
    };

    let mut next_hops = Vec::new();
    // Each next hop is a `struct rtnexthop` (length, flags, hops, index of the link) with attributes.
    while rest.len() >= NEXT_HOP_HEADER {
        let length = usize::from(read_u16(rest)).clamp(NEXT_HOP_HEADER, rest.len());
        let gateway = Attributes::inside(&rest[NEXT_HOP_HEADER..length]).find(RTA_GATEWAY).and_then(read_ip);
        next_hops.push(NextHop { link: read_u32(&rest[4..]), gateway, onlink: rest[2] & RTNH_F_ONLINK != 0 });
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    next_hops
}
