//! The types [`Resource`] and [`SharedResource`].

use std::net::IpAddr;

use crate::{
    Address, DnsEntry, Family, FdbEntry, IngressTarget, Intent, LinkSpec, Neighbour, Netns, PolicyRule, PortFlags,
    Route, RoutingRule, Shaping, SourceRouting, Tuning, VlanRange, VrfPort,
};

/// An object of the host that the endpoints of a network share. ADD creates a missing object, unless the administrator
/// has to provide it (see `Unmanaged` and `Parent`).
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
    /// The interface on top of which the containers' macvlan, ipvlan or VLAN links are created. It usually exists
    /// before the first ADD.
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
        /// Whether the port stays in the bridge's default VLAN, as in [`Resource::Vlans`].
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
    /// The *routing block*: if the host does not forward yet, the firewall keeps it from routing between the interfaces
    /// that it has. The block outlives the network, like the sysctl. List it before [`SharedResource::IpForwarding`].
    RoutingBlock {
        /// The address family whose forwarding is about to be enabled.
        family: Family,
    },
    /// A policy routing rule. It is deleted with the network's last endpoint.
    Rule(RoutingRule),
    /// An `unreachable` route to a subnet ([`Route::unreachable`]). It is deleted with the network's last endpoint.
    Unreachable(Route),
    /// Static FDB entries of a bridge port (`bridge fdb`).
    Fdb {
        /// Name of the port.
        link: String,
        /// The FDB entries that the port must have.
        entries: Vec<FdbEntry>,
        /// Whether to delete the port's flood entries that are not in `entries`.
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

impl SharedResource {
    /// Returns the link if this is a `Link` resource, and `None` otherwise.
    #[must_use]
    pub const fn link(&self) -> Option<&LinkSpec> {
        if let Self::Link(spec) = self { Some(spec) } else { None }
    }
}

/// A *resource*: a kernel object or setting that a plugin asks for, such as an address, a route or a sysctl. The crate
/// `lifecycle` creates it in ADD, and compares it with the kernel in CHECK.
///
/// It belongs to one endpoint, whereas a [`SharedResource`] belongs to a whole network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// A bridge port must have the flag `isolated`. The port's other flags are not changed.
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
        /// Whether the port stays in the bridge's default VLAN (`vlan_default_pvid`, usually 1). The kernel adds every
        /// new port to that VLAN.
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
    /// Enables the sysctl `arp_notify` for a link in the sandbox. The kernel then sends gratuitous ARP for the link's
    /// IPv4 addresses when the link comes up or its MAC address changes.
    ArpNotify {
        /// Name of the link.
        link: String,
    },
    /// Enables IPv6 on a link in the sandbox and on the sandbox's `lo`, by setting the sysctl `disable_ipv6` to 0.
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
    /// An `unreachable` route in the sandbox, which rejects the container's packets to a subnet.
    ///
    /// The route has no link, so it outlives the container's interface. DEL finds the route by its metric
    /// ([`route_metric`](crate::KernelNames::route_metric)).
    Unreachable(Route),
    /// A sysctl below `/proc/sys/net`.
    Sysctl(Sysctl),
    /// The bridge's static FDB and neighbour entries for this endpoint.
    BridgeEntries(BridgeEntries),
    /// Firewall rules.
    Firewall(Intent),
    /// What the plugin `tuning` changes: sysctls of the sandbox, and settings of the container's interface, such as its
    /// MAC address. DEL restores the interface's previous settings.
    Tuning(Tuning),
    /// Bandwidth limits for the traffic between the sandbox and the host.
    Shaping(Shaping),
    /// Source-based routing for a link in the sandbox.
    SourceRouting(SourceRouting),
    /// A routing rule in the sandbox that `host-device` copies from the host. Only ADD knows it.
    PolicyRule(PolicyRule),
    /// NAT rules in the sandbox for an overlay's routing mesh.
    IngressTarget(IngressTarget),
    /// A link in the sandbox must belong to a VRF.
    VrfPort(VrfPort),
    /// The container's DNS names, which `cnm-resolver` resolves.
    Dns(DnsEntry),
    /// The sandbox must have no link except `lo`. CHECK tests this condition; ADD ignores it.
    OnlyLoopbackLink,
    /// The sandbox's `lo` must have only loopback addresses. Otherwise ADD fails, as in the reference plugin
    /// `loopback`.
    OnlyLoopbackAddresses,
}

impl Resource {
    /// Returns the intent if this is a `Firewall` resource, and `None` otherwise.
    #[must_use]
    pub const fn intent(&self) -> Option<&Intent> {
        if let Self::Firewall(intent) = self { Some(intent) } else { None }
    }
}

/// The static entries that an overlay's bridge has for one container: an FDB entry for its MAC address, and a neighbour
/// entry for each of its IP addresses. The overlay's control plane reads these entries and advertises them to the other
/// hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeEntries {
    /// Name of the bridge. The plugin must put the same name into [`Network::bridge_entries`](crate::Network), because
    /// DEL reads that field to find the bridge whose FDB and neighbour entries it must delete.
    pub bridge: String,
    /// Name of the port that leads to the endpoint.
    pub port: String,
    /// Name of the container's interface. The FDB and neighbour entries use this interface's MAC address.
    pub link: String,
    /// The endpoint's IP addresses.
    pub addresses: Vec<IpAddr>,
}

/// A sysctl and the value to set it to.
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
