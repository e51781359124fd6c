//! The type [`Change`], which describes one netlink operation: changing or deleting a link, or adding or deleting an
//! address, a route, a routing rule, a qdisc, or an FDB or neighbour entry.

use std::fmt;

use crate::{FdbEntry, LinkName, Mac, Neighbour, PolicyRule, PortFlags, RoutingRule, SourceRule, VlanRange};

/// One change to the kernel's network configuration. [`Kernel::apply`](crate::Kernel::apply) sends several in one
/// batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// `IFF_UP`: brings a link up or down.
    Up(LinkName, bool),
    /// Switches a link's promiscuous mode on or off (`IFF_PROMISC`).
    Promisc(LinkName, bool),
    /// Makes a bridge pass the frames that it forwards through the IP firewall
    /// ([`Link::nf_call_iptables`](crate::Link::nf_call_iptables)).
    NfCallIptables(LinkName),
    /// Switches a link's all-multicast mode on or off (`IFF_ALLMULTI`).
    AllMulticast(LinkName, bool),
    /// Sets the length of a link's transmit queue, in packets (`IFLA_TXQLEN`).
    QueueLength(LinkName, u32),
    /// Sets a link's MAC address (`IFLA_ADDRESS`). The kernel then announces the link's IP addresses to the neighbours,
    /// even if the MAC address is the same as before: by gratuitous ARP if `arp_notify` is set, by unsolicited
    /// neighbour advertisements if `ndisc_notify` is.
    Mac(LinkName, Mac),
    /// Sets a link's MTU, in bytes (`IFLA_MTU`).
    Mtu(LinkName, u32),
    /// Sets a link's alias (`IFLA_IFALIAS`).
    Alias(LinkName, String),
    /// Switches a link's sysctl `arp_notify` on or off, through netlink (`IPV4_DEVCONF_ARP_NOTIFY` in `IFLA_AF_SPEC`).
    ArpNotify(LinkName, bool),
    /// Renames a link (`IFLA_IFNAME`). The link must be down.
    Rename(LinkName, String),
    /// Moves a link into a link group (`IFLA_GROUP`).
    Group(LinkName, u32),
    /// Makes a link a port of the bridge or VRF with this index (`IFLA_MASTER`). Index 0 detaches the link from its
    /// master.
    Master(LinkName, u32),
    /// Sets the flags of a bridge port.
    Port(LinkName, PortFlags),
    /// Sets the state of a bridge port to disabled (`IFLA_BRPORT_STATE`), so that it forwards no frames.
    DisablePort(LinkName),
    /// Deletes a port's entries from the multicast database of the bridge with this index, like `bridge mdb flush`.
    /// Kernels before 6.8 refuse that.
    FlushMdb(LinkName, u32),
    /// Adds VLANs to a bridge port.
    AddVlan(LinkName, VlanRange),
    /// Deletes VLANs of a bridge port.
    DeleteVlan(LinkName, VlanRange),
    /// Adds an address. If the link has it, the error is `EEXIST`.
    AddAddress(LinkName, crate::Address),
    /// Deletes an address.
    DeleteAddress(LinkName, crate::Address),
    /// Adds a route. If an identical one exists, the error is `EEXIST`. A route to the same destination by another
    /// gateway is no conflict.
    AddRoute(crate::Route),
    /// Adds a route with `mtu lock`, which turns off path MTU discovery: routers may fragment its packets.
    AddRouteWithLockedMtu(crate::Route),
    /// Sets a static FDB entry, replacing any entry for the same MAC address. A flood entry (all-zero MAC address) is
    /// appended instead.
    SetFdb(LinkName, FdbEntry),
    /// Deletes an FDB entry (`bridge fdb del`).
    DeleteFdb(LinkName, FdbEntry),
    /// Adds a permanent neighbour entry, replacing any existing entry for the same IP address.
    SetNeighbour(LinkName, Neighbour),
    /// Deletes a neighbour.
    DeleteNeighbour(LinkName, Neighbour),
    /// Changes the queueing disciplines of a link.
    Qdisc(LinkName, crate::QdiscChange),
    /// Deletes a route.
    DeleteRoute(crate::Route),
    /// Adds a policy routing rule. If an identical one exists, the error is `EEXIST`.
    AddRule(RoutingRule),
    /// Deletes a policy routing rule.
    DeleteRule(RoutingRule),
    /// Adds a policy routing rule for one source address (`ip rule add from ADDRESS`).
    AddSourceRule(SourceRule),
    /// Deletes the policy routing rule for one source address (`ip rule del from ADDRESS`).
    DeleteSourceRule(SourceRule),
    /// Adds a policy routing rule with other selectors than one source address.
    AddPolicyRule(PolicyRule),
    /// Deletes such a rule.
    DeletePolicyRule(PolicyRule),
    /// Deletes a link.
    DeleteLink(LinkName),
    /// Deletes all links of a group (`IFLA_GROUP`) in one request. This is faster than deleting them one by one,
    /// because the kernel takes about 20 ms per request, whether the request deletes one link or many.
    DeleteGroup(u32),
    /// Deletes a link in another network namespace. The values are the namespace's id on the host (nsid), and the
    /// link's index in that namespace.
    DeleteInOtherNetns(i32, u32),
}

/// Prints the change for error messages: `create address 10.1.2.3/24 on eth0`.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let switch = |on: &bool| if *on { "on" } else { "off" };
        match self {
            Self::Up(name, true) => write!(f, "bring {name} up"),
            Self::Up(name, false) => write!(f, "bring {name} down"),
            Self::Promisc(name, on) => write!(f, "switch promiscuous mode of {name} {}", switch(on)),
            Self::NfCallIptables(name) => write!(f, "switch nf_call_iptables of {name} on"),
            Self::AllMulticast(name, on) => write!(f, "switch all-multicast mode of {name} {}", switch(on)),
            Self::QueueLength(name, size) => write!(f, "set the queue length of {name} to {size}"),
            Self::Qdisc(name, change) => write!(f, "{change} on {name}"),
            Self::Mac(name, mac) => write!(f, "set the MAC of {name} to {mac}"),
            Self::Mtu(name, mtu) => write!(f, "set the MTU of {name} to {mtu}"),
            Self::Alias(name, _) => write!(f, "set the alias of {name}"),
            Self::Rename(name, new) => write!(f, "rename {name} to {new}"),
            Self::Group(name, group) => write!(f, "put {name} into group {group}"),
            Self::Master(name, 0) => write!(f, "release {name} from its master"),
            Self::Master(name, master) => write!(f, "make {name} a port of link {master}"),
            Self::ArpNotify(name, on) => write!(f, "switch arp_notify of {name} {}", switch(on)),
            Self::Port(name, _) => write!(f, "set the bridge port flags of {name}"),
            Self::DisablePort(name) => write!(f, "disable the bridge port {name}"),
            Self::FlushMdb(name, _) => write!(f, "flush the multicast groups of the bridge port {name}"),
            Self::AddVlan(name, range) => write!(f, "add VLAN {}-{} to {name}", range.first, range.last),
            Self::DeleteVlan(name, range) => write!(f, "delete VLAN {}-{} of {name}", range.first, range.last),
            Self::AddAddress(name, address) => write!(f, "create address {} on {name}", address.net),
            Self::DeleteAddress(name, address) => write!(f, "delete address {} from {name}", address.net),
            Self::AddRoute(route) | Self::AddRouteWithLockedMtu(route) => match route.gateway {
                Some(gateway) => write!(f, "create route {} via {gateway}", route.dst),
                None if route.link == 0 => write!(f, "create route unreachable {}", route.dst),
                None => write!(f, "create route {}", route.dst),
            },
            Self::SetFdb(name, entry) => write!(f, "set the forwarding entry {entry} of {name}"),
            Self::DeleteFdb(name, entry) => write!(f, "delete the forwarding entry {entry} of {name}"),
            Self::SetNeighbour(name, neighbour) => write!(f, "set the neighbour {} of {name}", neighbour.ip),
            Self::DeleteNeighbour(name, neighbour) => write!(f, "delete the neighbour {} of {name}", neighbour.ip),
            Self::DeleteRoute(route) => write!(f, "delete route {}", route.dst),
            Self::AddRule(rule) => write!(f, "create rule {rule}"),
            Self::DeleteRule(rule) => write!(f, "delete rule {rule}"),
            Self::AddSourceRule(rule) => write!(f, "create rule {rule}"),
            Self::AddPolicyRule(rule) => write!(f, "create rule {rule}"),
            Self::DeletePolicyRule(rule) => write!(f, "delete rule {rule}"),
            Self::DeleteSourceRule(rule) => write!(f, "delete rule {rule}"),
            Self::DeleteLink(name) => write!(f, "delete {name}"),
            Self::DeleteGroup(group) => write!(f, "delete the links of group {group}"),
            Self::DeleteInOtherNetns(netns_id, index) => {
                write!(f, "delete the interface with index {index} in the network namespace with id {netns_id}")
            }
        }
    }
}
