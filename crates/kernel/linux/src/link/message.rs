//! Builds and parses the rtnetlink messages about links: `RTM_NEWLINK`, `RTM_SETLINK`, `RTM_DELLINK` and `RTM_GETLINK`
//! (see `linux/if_link.h`).
//!
//! A function that takes a [`Batch`] only appends a request or its attributes to the batch. The caller sends the batch.

use std::net::IpAddr;
use std::os::fd::RawFd;

use model::configuration::MAX_ALTERNATIVE_NAME;
use model::{Flood, Link, LinkKind, LinkName, LinkSpec, Mac, Netns, Peer, PortFlags};
use netlink::{Attributes, Batch, Message, flags, read_text, read_u32};
use nix::libc::{
    IFF_ALLMULTI, IFF_LOWER_UP, IFF_PROMISC, IFF_UP, IFLA_ADDRESS, IFLA_AF_SPEC, IFLA_ALT_IFNAME, IFLA_EXT_MASK,
    IFLA_GROUP, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_INFO_SLAVE_DATA, IFLA_INFO_SLAVE_KIND,
    IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU, IFLA_NET_NS_FD, IFLA_NUM_RX_QUEUES,
    IFLA_NUM_TX_QUEUES, IFLA_OPERSTATE, IFLA_TXQLEN, IFNAMSIZ, RTM_DELLINK, RTM_GETLINK, RTM_NEWLINK, RTM_SETLINK,
    c_int,
};

use super::{kind, vxlan};
use crate::rtnetlink::{AF_INET, AF_INET6, link_header};

/// Length of `struct ifinfomsg`.
pub(super) const HEADER: usize = 16;

/// `IFLA_BR_NF_CALL_IPTABLES` and `IFLA_BR_NF_CALL_IP6TABLES`.
const IFLA_BR_NF_CALL: [u16; 2] = [36, 37];
pub(super) const VETH_INFO_PEER: u16 = 1;
pub(super) const IFLA_BRPORT_MODE: u16 = 4;
pub(super) const IFLA_BRPORT_LEARNING: u16 = 8;
pub(super) const IFLA_BRPORT_UNICAST_FLOOD: u16 = 9;
pub(super) const IFLA_BRPORT_MCAST_FLOOD: u16 = 27;
pub(super) const IFLA_BRPORT_BCAST_FLOOD: u16 = 30;
pub(super) const IFLA_BRPORT_NEIGH_SUPPRESS: u16 = 32;
pub(super) const IFLA_BRPORT_ISOLATED: u16 = 33;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_ARP_NOTIFY: u16 = 22;
const IFLA_INET6_CONF: u16 = 2;
/// Position of `disable_ipv6` in the array `IFLA_INET6_CONF` (`linux/ipv6.h`).
const DEVCONF_DISABLE_IPV6: usize = 26;

/// Omits the packet counters, which are the largest part of a reply.
const RTEXT_FILTER_SKIP_STATS: u32 = 1 << 3;

/// `struct ifinfomsg`. `change` is the mask of the `IFF_*` flags that the message sets. A `family` or `index` of 0
/// means unspecified.
pub(super) fn header(family: u8, index: u32, flags: u32, change: u32) -> [u8; HEADER] {
    let mut bytes = link_header(family, index);
    bytes[8..12].copy_from_slice(&flags.to_ne_bytes());
    bytes[12..16].copy_from_slice(&change.to_ne_bytes());
    bytes
}

/// The link index and the file descriptor that a request for a new link needs in addition to its [`LinkSpec`].
#[derive(Debug, Clone, Copy)]
pub(super) struct References {
    /// Index of the parent or bridge ([`LinkSpec::attached_to`]), 0 for none.
    pub(super) attached_to: u32,
    /// File descriptor of the sandbox's network namespace.
    pub(super) sandbox: Option<RawFd>,
}

/// Creates a link named `name`. The request fails with `EEXIST` if the name is taken.
///
/// The request sets `NLM_F_ECHO`, so that the kernel replies with the new link and the caller need not look it up. The
/// kernel sends that reply only if the link is created in the netlink socket's own network namespace.
pub(super) fn create(batch: &mut Batch, spec: &LinkSpec, name: &str, references: References) {
    let link_flags = if spec.up { IFF_UP } else { 0 } | if spec.promisc { IFF_PROMISC } else { 0 };
    let link_flags = link_flags.cast_unsigned();
    let create = flags::ACK | flags::CREATE | flags::EXCL | flags::ECHO;
    batch.message(RTM_NEWLINK, create, &header(0, 0, link_flags, link_flags));
    batch.text(IFLA_IFNAME, name);
    address_and_mtu(batch, spec.mac, spec.mtu);
    batch.nonzero_u32(if spec.parent.is_some() { IFLA_LINK } else { IFLA_MASTER }, references.attached_to);
    batch.nonzero_u32(IFLA_GROUP, spec.group);
    if spec.peer.is_some() {
        one_queue(batch);
    }
    // If the link has a parent, as a macvlan does, this request is sent through a socket in the parent's network
    // namespace. To create the link in the sandbox instead, the request must pass the sandbox's file descriptor.
    if spec.netns != spec.requested_in() {
        batch.u32(IFLA_NET_NS_FD, references.sandbox.unwrap_or(-1).cast_unsigned());
    }
    link_info(batch, spec.kind.name(), |data| match &spec.peer {
        Some(peer) => data.nest(VETH_INFO_PEER, |data| veth_peer(data, peer, spec.mtu, references.sandbox)),
        None => kind::write(data, &spec.kind),
    });
}

/// Writes `IFLA_LINKINFO`: a link's kind, and the settings of that kind, which `fill` adds.
pub(super) fn link_info(batch: &mut Batch, kind: &str, fill: impl FnOnce(&mut Batch)) {
    batch.nest(IFLA_LINKINFO, |info| {
        info.text(IFLA_INFO_KIND, kind);
        info.nest(IFLA_INFO_DATA, fill);
    });
}

/// Sets the MAC address, MTU, master and group of a new tap device. Other links get these settings from [`create`], but
/// a tap device cannot be created through netlink.
pub(super) fn configure(batch: &mut Batch, index: u32, spec: &LinkSpec, references: References) {
    batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
    address_and_mtu(batch, spec.mac, spec.mtu);
    batch.nonzero_u32(IFLA_MASTER, references.attached_to);
    batch.nonzero_u32(IFLA_GROUP, spec.group);
}

fn address_and_mtu(batch: &mut Batch, mac: Option<Mac>, mtu: Option<u32>) {
    if let Some(mac) = mac {
        batch.attribute(IFLA_ADDRESS, &mac.0);
    }
    if let Some(mtu) = mtu {
        batch.u32(IFLA_MTU, mtu);
    }
}

/// Gives a veth one queue in each direction. By default, the kernel (since 5.15) allocates a queue for each CPU. The
/// extra queues are meant for XDP, and stay unused unless `ethtool -L` enables them.
fn one_queue(batch: &mut Batch) {
    batch.u32(IFLA_NUM_TX_QUEUES, 1);
    batch.u32(IFLA_NUM_RX_QUEUES, 1);
}

/// Writes `VETH_INFO_PEER`: `struct ifinfomsg` and the attributes of the other end.
fn veth_peer(batch: &mut Batch, peer: &Peer, mtu: Option<u32>, sandbox: Option<RawFd>) {
    batch.raw(&header(0, 0, 0, 0));
    batch.text(IFLA_IFNAME, &peer.name);
    address_and_mtu(batch, peer.mac, mtu);
    one_queue(batch);
    if let Some(sandbox) = sandbox
        && peer.netns == Netns::Sandbox
    {
        batch.u32(IFLA_NET_NS_FD, sandbox.cast_unsigned());
    }
}

/// Changes the local address of the VXLAN device `index`, without interrupting connections.
pub fn set_tunnel_address(batch: &mut Batch, index: u32, address: IpAddr) {
    batch.message(RTM_NEWLINK, flags::ACK, &header(0, index, 0, 0));
    link_info(batch, "vxlan", |data| vxlan::write_local(data, address));
}

/// Enables `nf_call_iptables` and `nf_call_ip6tables` on the bridge `index`, so that the IP firewall sees bridged
/// frames.
pub(crate) fn set_nf_call_iptables(batch: &mut Batch, index: u32) {
    batch.message(RTM_NEWLINK, flags::ACK, &header(0, index, 0, 0));
    link_info(batch, "bridge", |data| IFLA_BR_NF_CALL.into_iter().for_each(|switch| data.u8(switch, 1)));
}

/// Renames the link `index`, which must be down.
pub(crate) fn rename(batch: &mut Batch, index: u32, name: &str) {
    batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
    batch.text(IFLA_IFNAME, name);
}

/// Moves the link `index` into another network namespace, under the name `name`.
pub(super) fn move_to(batch: &mut Batch, index: u32, netns: RawFd, name: &str) {
    rename(batch, index, name);
    batch.u32(IFLA_NET_NS_FD, netns.cast_unsigned());
}

/// Requests one link. The reply is the link or an error.
pub(super) fn request_one(batch: &mut Batch, name: &LinkName) {
    let index = if let LinkName::Index(index) = name { *index } else { 0 };
    batch.message(RTM_GETLINK, 0, &header(0, index, 0, 0));
    if let LinkName::Name(name) = name {
        // `IFLA_IFNAME` finds a link by its name or an altname, but holds at most 15 bytes. A longer name must be an
        // altname, and needs `IFLA_ALT_IFNAME`.
        let is_long = (IFNAMSIZ..=MAX_ALTERNATIVE_NAME).contains(&name.len());
        batch.text(if is_long { IFLA_ALT_IFNAME } else { IFLA_IFNAME }, name);
    }
    batch.u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
}

/// Begins a request for all links. The caller may add attributes that filter them.
pub(super) fn request_all(batch: &mut Batch) {
    batch.list(RTM_GETLINK, &header(0, 0, 0, 0));
    batch.u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
}

/// Deletes the link `index`. Returns the sequence number of the message.
pub(crate) fn delete(batch: &mut Batch, index: u32) -> u32 {
    batch.message(RTM_DELLINK, flags::ACK, &header(0, index, 0, 0))
}

pub(crate) fn delete_group(batch: &mut Batch, group: u32) {
    batch.message(RTM_DELLINK, flags::ACK, &header(0, 0, 0, 0));
    batch.u32(IFLA_GROUP, group);
}

/// Sets or clears a flag of the link `index`, for example `IFF_UP`.
pub(crate) fn set_flag(batch: &mut Batch, index: u32, flag: c_int, on: bool) {
    let flag = flag.cast_unsigned();
    batch.message(RTM_SETLINK, flags::ACK, &header(0, index, if on { flag } else { 0 }, flag));
}

/// Changes one attribute of the link `index`.
pub(crate) fn set(batch: &mut Batch, index: u32, attribute: u16, value: &[u8]) {
    batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
    batch.attribute(attribute, value);
}

/// Changes the sysctl `net.ipv4.conf.<link>.arp_notify` of the link `index`.
pub(crate) fn set_arp_notify(batch: &mut Batch, index: u32, on: bool) {
    batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
    batch.nest(IFLA_AF_SPEC, |spec| {
        spec.nest(AF_INET.into(), |inet| {
            inet.nest(IFLA_INET_CONF, |conf| conf.u32(IPV4_DEVCONF_ARP_NOTIFY, on.into()));
        });
    });
}

/// Parses a link. `None` if the message is about something else.
pub(crate) fn parse(message: &Message<'_>) -> Option<Link> {
    let (header, attributes) = message.parts(RTM_NEWLINK, HEADER)?;
    let has_flag = |flag: c_int| read_u32(&header[8..]) & flag.cast_unsigned() != 0;
    let mut link = Link {
        index: read_u32(&header[4..]),
        up: has_flag(IFF_UP),
        has_carrier: has_flag(IFF_LOWER_UP),
        promisc: has_flag(IFF_PROMISC),
        allmulti: has_flag(IFF_ALLMULTI),
        ..Link::default()
    };
    for (kind, value) in attributes {
        match kind {
            IFLA_ADDRESS => link.mac = value.try_into().ok().map(Mac),
            IFLA_IFNAME => link.name = read_text(value),
            IFLA_MTU => link.mtu = read_u32(value),
            IFLA_TXQLEN => link.txqlen = read_u32(value),
            IFLA_LINK => link.parent = read_u32(value),
            IFLA_MASTER => link.master = read_u32(value),
            IFLA_OPERSTATE => link.operstate = value.first().copied().unwrap_or_default(),
            IFLA_LINKINFO => parse_info(&mut link, value),
            IFLA_IFALIAS => link.alias = read_text(value),
            IFLA_GROUP => link.group = read_u32(value),
            IFLA_AF_SPEC => link.ipv6_off = ipv6_is_disabled(value),
            IFLA_LINK_NETNSID => link.parent_netns = Some(read_u32(value).cast_signed()),
            _ => {}
        }
    }
    Some(link)
}

/// Reads `disable_ipv6` from `IFLA_AF_SPEC`. Returns `false` if the link does not support IPv6 at all.
fn ipv6_is_disabled(families: &[u8]) -> bool {
    let conf = Attributes::inside(families).nested(AF_INET6.into()).find(IFLA_INET6_CONF);
    conf.and_then(|conf| conf.as_chunks::<4>().0.get(DEVCONF_DISABLE_IPV6)).is_some_and(|value| read_u32(value) != 0)
}

/// Parses `IFLA_LINKINFO`: the kind with its settings, and the flags of a bridge port.
fn parse_info(link: &mut Link, info: &[u8]) {
    let info = Attributes::inside(info);
    if let Some(name) = info.find(IFLA_INFO_KIND) {
        let data = info.nested(IFLA_INFO_DATA);
        link.kind = kind::parse(name, data);
        link.has_exclusive_port = matches!(link.kind, LinkKind::Vxlan(_)) && vxlan::has_exclusive_port(data);
        link.nf_call_iptables = matches!(link.kind, LinkKind::Bridge { .. })
            && IFLA_BR_NF_CALL.into_iter().all(|switch| data.is_enabled(switch));
    }
    if info.find(IFLA_INFO_SLAVE_KIND).map(read_text).as_deref() == Some("bridge")
        && let Some(data) = info.find(IFLA_INFO_SLAVE_DATA)
    {
        let flag = |kind| Attributes::inside(data).find(kind).map(|value| value == [1]);
        let is_on = |kind| flag(kind).unwrap_or(false);
        link.port = Some(PortFlags {
            hairpin: is_on(IFLA_BRPORT_MODE),
            isolated: is_on(IFLA_BRPORT_ISOLATED),
            suppress: is_on(IFLA_BRPORT_NEIGH_SUPPRESS),
            no_learning: flag(IFLA_BRPORT_LEARNING) == Some(false),
            flood: match [IFLA_BRPORT_UNICAST_FLOOD, IFLA_BRPORT_MCAST_FLOOD, IFLA_BRPORT_BCAST_FLOOD].map(flag) {
                [Some(false), Some(false), Some(false)] => Flood::Nothing,
                [Some(false), _, _] => Flood::Multicast,
                _ => Flood::All,
            },
        });
    }
}

#[cfg(test)]
mod tests;
