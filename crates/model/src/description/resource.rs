//! *Resources*: the kernel objects and settings that a plugin can ask for, such as an address, a route or a sysctl.
//!
//! A plugin returns lists of these values. The crate `lifecycle` creates them in ADD, and compares them with the kernel
//! in CHECK. An *endpoint* is a container's interface in one network, and the *sandbox* is its network namespace.

use std::net::IpAddr;

use crate::{
    Address, DnsEntry, Family, FdbEntry, IngressTarget, Intent, LinkSpec, Neighbour, Netns, PortFlags, Route,
    RoutingRule, Shaping, SourceRouting, Tuning, VlanRange, VrfPort,
};

/// An object of the host that the endpoints of a network share. ADD creates it if it is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedResource {
    /// A link that cnm creates, for example a bridge.
    Link(LinkSpec),
    /// A link that the administrator has created: a bridge to a LAN, or a VRF. cnm never changes or deletes it.
    Unmanaged {
        /// Name of the link.
        name: String,
        /// The kind that the link must have (`IFLA_INFO_KIND`).
        kind: &'static str,
    },
    /// The parent interface of the endpoints' links (macvlan, ipvlan). It usually exists before the first ADD.
    Parent {
        /// The network namespace that contains the parent.
        netns: Netns,
        /// Name of the parent interface.
        name: String,
        /// The MTU of the endpoints' links, in bytes. The parent's MTU must be at least as large.
        mtu: Option<u32>,
        /// The link that ADD creates if the parent does not exist. A parent created this way is deleted when no link
        /// uses it any more.
        created_as: Option<LinkSpec>,
    },
    /// Flags of a bridge port.
    Port {
        /// Name of the port.
        link: String,
        /// The flags that the port must have.
        flags: PortFlags,
    },
    /// VLANs of a bridge port.
    Vlans {
        /// Name of the port.
        link: String,
        /// The VLANs that the port must have.
        vlans: Vec<VlanRange>,
        /// Keep the default VLAN of the bridge (`vlan_default_pvid`, usually 1), which the kernel has added.
        keep_default: bool,
    },
    /// An address of a link.
    Address {
        /// Name of the link.
        link: String,
        /// The address that the link must have.
        address: Address,
        /// Whether to replace a conflicting address on the link instead of failing. Any two IPv4 addresses conflict.
        /// Two IPv6 addresses conflict if their subnets overlap.
        force: bool,
    },
    /// A link must be up.
    Up {
        /// Name of the link.
        link: String,
    },
    /// A sysctl below `/proc/sys/net`.
    Sysctl(Sysctl),
    /// The host forwards packets of one IP version (`net.ipv4.ip_forward`, `net.ipv6.conf.all.forwarding`).
    IpForwarding {
        /// The address family to forward.
        family: Family,
    },
    /// A policy routing rule. It is deleted with the network's last endpoint.
    Rule(RoutingRule),
    /// An `unreachable` route ([`Route::unreachable`]) that keeps a subnet's packets off the default route while no
    /// better route exists. It is deleted with the network's last endpoint.
    Unreachable(Route),
    /// Static FDB entries of a bridge port (`bridge fdb`).
    Fdb {
        /// Name of the port.
        link: String,
        /// The FDB entries that the port must have.
        entries: Vec<FdbEntry>,
        /// Whether to delete existing flood entries (all-zero MAC address) for hosts that `entries` does not list.
        floods_only_to_listed: bool,
    },
    /// Permanent neighbour entries of a link (`ip neigh`).
    Neighbours {
        /// Name of the link.
        link: String,
        /// The neighbour entries that the link must have.
        entries: Vec<Neighbour>,
    },
}

/// An object that belongs to one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// The isolated flag of a bridge port: it exchanges no frames with other isolated ports. Its other flags are not
    /// changed.
    IsolatedPort {
        /// Name of the port.
        link: String,
    },
    /// Flags of a bridge port.
    Port {
        /// Name of the port.
        link: String,
        /// The flags that the port must have.
        flags: PortFlags,
    },
    /// VLANs of a bridge port.
    Vlans {
        /// Name of the port.
        link: String,
        /// The VLANs that the port must have.
        vlans: Vec<VlanRange>,
        /// Keep the default VLAN of the bridge (`vlan_default_pvid`, usually 1), which the kernel has added.
        keep_default: bool,
    },
    /// An address of a link.
    Address {
        /// Network namespace of the link.
        netns: Netns,
        /// Name of the link.
        link: String,
        /// The address that the link must have.
        address: Address,
    },
    /// A link must be up.
    Up {
        /// Network namespace of the link.
        netns: Netns,
        /// Name of the link.
        link: String,
    },
    /// The kernel announces the IPv4 addresses of a link in the sandbox when it comes up or gets another MAC
    /// (`arp_notify`).
    ArpNotify {
        /// Name of the link.
        link: String,
    },
    /// IPv6 is enabled on a link in the sandbox and on its lo (`disable_ipv6` is 0).
    Ipv6 {
        /// Name of the link.
        link: String,
    },
    /// A route.
    Route {
        /// Network namespace of the route.
        netns: Netns,
        /// Name of the route's outgoing link.
        link: String,
        /// The route. Its link index is filled in later, from the name in `link`.
        route: Route,
    },
    /// A route of the sandbox that refuses packets to a subnet.
    ///
    /// The route has no link, so it outlives the container's interface. DEL finds the route by its metric, which is a
    /// hash of the attachment ([`Owner::route_metric`](crate::Owner::route_metric)).
    Unreachable(Route),
    /// A sysctl below `/proc/sys/net`.
    Sysctl(Sysctl),
    /// The bridge's static FDB and neighbour entries for this endpoint.
    BridgeEntries(BridgeEntries),
    /// Firewall rules, described by their goal (intent), such as "masquerade this subnet".
    Firewall(Intent),
    /// Settings of the link in the sandbox, and sysctls. DEL restores the previous settings of the link.
    Tuning(Tuning),
    /// Bandwidth limits for the traffic between the sandbox and the host.
    Shaping(Shaping),
    /// Source-based routing for a link in the sandbox.
    SourceRouting(SourceRouting),
    /// NAT rules in the sandbox that accept the connections which other hosts forward for an overlay's routing mesh.
    IngressTarget(IngressTarget),
    /// A link in the sandbox belongs to a VRF.
    VrfPort(VrfPort),
    /// The container's names in the host's DNS server.
    Dns(DnsEntry),
    /// The sandbox has no link except lo. Only CHECK uses this.
    OnlyLoopbackLink,
    /// The link lo of the sandbox has only loopback addresses. ADD fails otherwise, as in the reference plugin.
    OnlyLoopbackAddresses,
}

impl Resource {
    /// Returns the description of the wanted firewall rules if this is a `Firewall` resource, and `None` otherwise.
    #[must_use]
    pub const fn intent(&self) -> Option<&Intent> {
        if let Self::Firewall(intent) = self { Some(intent) } else { None }
    }
}

/// The static FDB entry (MAC address) and neighbour entries (IP addresses) that a bridge has for an endpoint. The
/// control plane of an overlay reads them and advertises them to the other hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeEntries {
    /// Name of the bridge. The plugin also lists it in [`Network::bridge_entries`](crate::Network), so that DEL can
    /// find the entries.
    pub bridge: String,
    /// Name of the port that leads to the endpoint.
    pub port: String,
    /// Name of the container's interface, whose MAC address the entries contain.
    pub link: String,
    /// The endpoint's IP addresses.
    pub addresses: Vec<IpAddr>,
}

/// A sysctl.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sysctl {
    /// The network namespace in which the sysctl is set.
    pub netns: Netns,
    /// Path below `/proc/sys/`, e.g. `net/ipv4/ip_forward`.
    pub key: String,
    /// The value, as text without newline.
    pub value: String,
    /// Whether to skip the sysctl if the kernel lacks it, for example without IPv6. Otherwise a missing sysctl is an
    /// error.
    pub optional: bool,
}

impl Sysctl {
    /// Returns a sysctl that is skipped if the kernel does not have it.
    #[must_use]
    pub fn optional(netns: Netns, key: &str, value: &str) -> Self {
        Self { netns, key: key.to_owned(), value: value.to_owned(), optional: true }
    }
}
