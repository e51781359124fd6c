//! Watches the host's links, addresses, routing rules and forwarding for changes that may cut off containers, so that
//! `cnm repair --watch` can react to them. The resolver watches only the addresses of a container.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use model::Link;
use netlink::{Message, Netlink, read_u32};
use nix::libc::{
    ENOBUFS, IFF_UP, RT_SCOPE_LINK, RT_TABLE_LOCAL, RTA_OIF, RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE,
    RTM_NEWADDR, RTM_NEWLINK, RTM_NEWNETCONF, RTM_NEWROUTE, RTM_NEWRULE, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_NETCONF,
    RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV6_NETCONF, RTNLGRP_IPV6_ROUTE,
    RTNLGRP_IPV6_RULE, RTNLGRP_LINK, RTPROT_KERNEL,
};

use crate::link::{is_injector, parse_link};
use crate::rtnetlink::{AF_BRIDGE, offset};
use crate::{route, rule};

/// Offset of the link index in `struct ifinfomsg` and in `struct ifaddrmsg`.
const IFI_INDEX: usize = 4;
/// Offset of `ifi_flags` in `struct ifinfomsg`.
const IFI_FLAGS: usize = 8;
/// Offset of `ifi_change` in `struct ifinfomsg`.
const IFI_CHANGE: usize = 12;
/// Offset of `ifa_scope` in `struct ifaddrmsg`.
const IFA_SCOPE: usize = 3;
/// Length of `struct netconfmsg`, with padding.
const NETCONF_HEADER: usize = 4;
const NETCONFA_IFINDEX: u16 = 1;
const NETCONFA_FORWARDING: u16 = 2;
/// The pseudo link index of the sysctls for all interfaces, such as `net.ipv4.conf.all`.
const NETCONFA_IFINDEX_ALL: u32 = u32::MAX;

/// A change of the host's network configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostChange {
    /// A link was deleted.
    LinkDeleted(Box<Link>),
    /// The link with this index went down, left its bridge, or lost an address or the route to its subnet. The link may
    /// not exist any more.
    LinkDegraded(u32),
    /// A link came up, or got an address or a default route.
    LinkImproved,
    /// A policy routing rule of cnm or of the kernel was deleted.
    RuleDeleted,
    /// Forwarding was switched off for all interfaces.
    ForwardingDisabled,
    /// The kernel has dropped notifications, so anything may have changed.
    Unknown,
}

/// A socket for the notifications of rtnetlink.
#[derive(Debug)]
pub struct HostMonitor(Netlink);

impl HostMonitor {
    /// Subscribes to the notifications, in the network namespace of the calling thread.
    pub fn open() -> io::Result<Self> {
        let mut socket = Netlink::open(netlink::ROUTE)?;
        socket.join_all(&[
            RTNLGRP_LINK,
            RTNLGRP_IPV4_IFADDR,
            RTNLGRP_IPV6_IFADDR,
            RTNLGRP_IPV4_ROUTE,
            RTNLGRP_IPV6_ROUTE,
            RTNLGRP_IPV4_RULE,
            RTNLGRP_IPV6_RULE,
            RTNLGRP_IPV4_NETCONF,
            RTNLGRP_IPV6_NETCONF,
        ])?;
        Ok(Self(socket))
    }

    /// Reads the notifications that have arrived. Does not wait.
    pub fn read(&mut self) -> io::Result<Vec<HostChange>> {
        let mut changes = Vec::new();
        loop {
            let received = self.0.receive_now(|message| {
                changes.extend(parse(&message));
                true
            });
            match received {
                Ok(true) => {}
                Ok(false) => return Ok(changes),
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => changes.push(HostChange::Unknown),
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for HostMonitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.socket().as_fd()
    }
}

/// Whether a route notification is about a route that the kernel creates for an address's subnet (`proto kernel`).
fn is_subnet_route(message: &Message<'_>) -> bool {
    message.payload.get(offset::PROTOCOL) == Some(&RTPROT_KERNEL)
        && message.payload.get(offset::TABLE) != Some(&RT_TABLE_LOCAL)
}

/// Converts an rtnetlink notification to a [`HostChange`]. Returns `None` if the notification is of no interest.
fn parse(message: &Message<'_>) -> Option<HostChange> {
    let number_at = |offset: usize| message.payload.get(offset..offset + 4).map(read_u32);
    let has_up_flag = |offset: usize| number_at(offset).is_some_and(|flags| flags & IFF_UP.cast_unsigned() != 0);
    match message.kind {
        // Ignore the temporary links through which cnm injects test packets.
        RTM_NEWLINK | RTM_DELLINK if is_injector(message) => None,
        // With the family `AF_BRIDGE`, the message means only that a port has left its bridge.
        RTM_DELLINK if message.payload.first() == Some(&AF_BRIDGE) => {
            number_at(IFI_INDEX).map(HostChange::LinkDegraded)
        }
        RTM_DELLINK => {
            // `parse_link` accepts only `RTM_NEWLINK`. `RTM_DELLINK` has the same layout, so change the message type.
            parse_link(&Message { kind: RTM_NEWLINK, ..*message }).map(Box::new).map(HostChange::LinkDeleted)
        }
        // Ignore a link notification unless the flag `IFF_UP` has changed. `ifi_change` is the mask of the changed
        // flags, and `ifi_flags` has their new values.
        RTM_NEWLINK if !has_up_flag(IFI_CHANGE) => None,
        RTM_NEWLINK if has_up_flag(IFI_FLAGS) => Some(HostChange::LinkImproved),
        // Ignore a link that was just created and is still down. The kernel reports a new link with all bits of
        // `ifi_change` set, which would otherwise look like a change from up to down.
        RTM_NEWLINK if number_at(IFI_CHANGE) == Some(u32::MAX) => None,
        RTM_NEWLINK => number_at(IFI_INDEX).map(HostChange::LinkDegraded),
        RTM_NEWADDR | RTM_DELADDR if message.payload.get(IFA_SCOPE) == Some(&RT_SCOPE_LINK) => None,
        RTM_NEWADDR => Some(HostChange::LinkImproved),
        RTM_DELADDR => number_at(IFI_INDEX).map(HostChange::LinkDegraded),
        RTM_DELROUTE if is_subnet_route(message) => {
            message.attributes(route::HEADER).find(RTA_OIF).map(read_u32).map(HostChange::LinkDegraded)
        }
        RTM_NEWROUTE if message.payload.get(offset::DST_LEN) == Some(&0) => Some(HostChange::LinkImproved),
        // Report a deleted rule only if it belongs to cnm or to the kernel: `rule::parse` returns `None` for other
        // rules. That function accepts only `RTM_NEWRULE`. `RTM_DELRULE` has the same layout, so change the message
        // type.
        RTM_DELRULE => rule::parse(&Message { kind: RTM_NEWRULE, ..*message }).map(|_| HostChange::RuleDeleted),
        RTM_NEWNETCONF => {
            let value = |attribute| message.attributes(NETCONF_HEADER).find(attribute).map(read_u32);
            let is_off = value(NETCONFA_IFINDEX) == Some(NETCONFA_IFINDEX_ALL) && value(NETCONFA_FORWARDING) == Some(0);
            is_off.then_some(HostChange::ForwardingDisabled)
        }
        _ => None,
    }
}

/// Opens a non-blocking socket that receives a datagram whenever an address is added or deleted, in the network
/// namespace of the calling thread. The socket keeps that namespace alive.
pub fn open_address_monitor() -> io::Result<OwnedFd> {
    let mut netlink = Netlink::open(netlink::ROUTE)?;
    netlink.join_all(&[RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR])?;
    netlink.socket().set_nonblocking(true)?;
    netlink.socket().as_fd().try_clone_to_owned()
}
