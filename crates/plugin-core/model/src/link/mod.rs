//! Types that describe links.

mod bridge_port;
pub(crate) mod comparison;
mod kind;
mod modes;
mod neighbour;
mod tap;
mod vxlan;

use derive_more::Display;

use crate::{AttachmentId, Mac, Netns, network_group};

pub use bridge_port::{Flood, PortFlags, PortVlan, VlanRange};
pub use kind::LinkKind;
pub use modes::{IpvlanFlag, IpvlanMode, MacvlanMode};
pub use neighbour::{FdbEntry, Neighbour};
pub use tap::Tap;
pub use vxlan::Vxlan;

/// A link that should exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkSpec {
    /// Name in its network namespace, at most 15 bytes.
    pub name: String,
    /// The kind of link, with the settings of that kind.
    pub kind: LinkKind,
    /// The network namespace in which the link is created.
    pub netns: Netns,
    /// The parent interface of a macvlan, ipvlan or VLAN link.
    pub parent: Option<Parent>,
    /// The other end of a veth pair. The kernel creates it together with this link.
    pub peer: Option<Peer>,
    /// A fallback name. If the kernel refuses `name`, the link is created under this name and then renamed.
    ///
    /// Kernels before 6.15 need this if the parent's namespace already has a link called `name`. For example, they
    /// refuse to create a macvlan `eth0` in a container if the host also has an `eth0`.
    pub temporary_name: Option<String>,
    /// MTU in bytes; `None` is the kernel's default.
    pub mtu: Option<u32>,
    /// MAC address; `None` is a random one.
    pub mac: Option<Mac>,
    /// Name of the bridge or VRF that the link is attached to.
    pub master: Option<String>,
    /// The link's group (`IFLA_GROUP`); 0 is the kernel's default.
    pub group: u32,
    /// Whether the netlink message that creates the link also brings it up.
    pub up: bool,
    /// Whether the link is in promiscuous mode (`IFF_PROMISC`).
    pub promisc: bool,
    /// Whether this bridge passes forwarded frames through the IP firewall ([`Link::nf_call_iptables`]). The flag is
    /// set after the link is created.
    pub nf_call_iptables: bool,
    /// Sysctls that are set once, right after the link is created: (path below `/proc/sys`, value). Sysctls that the
    /// kernel does not have are ignored, for example if IPv6 is disabled.
    pub initial_sysctls: Vec<(String, String)>,
}

impl LinkSpec {
    /// Describes a link in the host's network namespace. All settings except `name` and `kind` are the kernel's
    /// defaults.
    #[must_use]
    pub fn new(name: impl Into<String>, kind: LinkKind) -> Self {
        Self { name: name.into(), kind, ..Self::default() }
    }

    /// Describes a container's interface that has no end on the host, such as a macvlan. DEL and GC find such a link by
    /// its link group.
    #[must_use]
    pub fn in_sandbox(attachment: &AttachmentId, kind: LinkKind) -> Self {
        Self { netns: Netns::Sandbox, group: network_group(&attachment.network), ..Self::new(&attachment.ifname, kind) }
    }

    /// Describes a veth pair whose host end is called `name`.
    #[must_use]
    pub fn veth(name: impl Into<String>, peer: Peer) -> Self {
        Self { peer: Some(peer), ..Self::new(name, LinkKind::Veth) }
    }

    /// Returns whether the link, its parent or its peer is in the sandbox.
    #[must_use]
    pub fn needs_sandbox(&self) -> bool {
        let parent = self.parent.as_ref().map(|parent| parent.netns);
        let peer = self.peer.as_ref().map(|peer| peer.netns);
        [Some(self.netns), parent, peer].contains(&Some(Netns::Sandbox))
    }

    /// Returns the network namespace whose netlink socket is used to create this link. If the link has a parent, that
    /// is the parent's namespace: a container's macvlan is usually created from the host. Otherwise it is the link's
    /// own namespace.
    #[must_use]
    pub fn requested_in(&self) -> Netns {
        self.parent.as_ref().map_or(self.netns, |parent| parent.netns)
    }

    /// Returns the name of the link's parent. If the link has no parent, returns the name of its master (bridge or
    /// VRF). The name must be looked up in the network namespace [`LinkSpec::requested_in`].
    #[must_use]
    pub fn attached_to(&self) -> Option<&str> {
        self.parent.as_ref().map(|parent| &parent.name).or(self.master.as_ref()).map(String::as_str)
    }
}

/// The parent of a macvlan, an ipvlan or a VLAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parent {
    /// Name of the parent interface.
    pub name: String,
    /// The network namespace that contains the parent.
    pub netns: Netns,
}

/// The other end of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Name of the veth peer.
    pub name: String,
    /// The network namespace in which the peer is created.
    pub netns: Netns,
    /// MAC address; `None` is a random one.
    pub mac: Option<Mac>,
}

/// The kernel's reply to the request for a new link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatedLink {
    /// The link's ifindex in its namespace.
    pub index: u32,
    /// Index of a veth's other end in its namespace; 0 for other links.
    pub peer_index: u32,
    /// MAC address.
    pub mac: Option<Mac>,
    /// MTU in bytes.
    pub mtu: u32,
}

/// A link as the kernel shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    /// The link's ifindex in its namespace.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// The kind of link, with the settings of that kind.
    pub kind: LinkKind,
    /// MAC address, if it has six bytes.
    pub mac: Option<Mac>,
    /// MTU in bytes.
    pub mtu: u32,
    /// Index of the master, 0 for none.
    pub master: u32,
    /// `IFLA_LINK`: index of a veth's other end, or of the parent; 0 for none.
    pub parent: u32,
    /// `IFLA_LINK_NETNSID`: the id of the network namespace that contains the link `parent`. `None` if both links are
    /// in the same namespace.
    pub parent_netns: Option<i32>,
    /// The link's group (`IFLA_GROUP`).
    pub group: u32,
    /// Whether the link is administratively up (`IFF_UP`).
    pub up: bool,
    /// Whether the link is up and has a carrier (`IFF_LOWER_UP`). `operstate` follows after a delay.
    pub has_carrier: bool,
    /// Whether a program has switched promiscuous mode on (`IFF_PROMISC`). A bridge makes its ports promiscuous
    /// without this flag.
    pub promisc: bool,
    /// Whether this bridge sends the frames that it forwards through the host's IPv4 and IPv6 firewall, even if the
    /// `bridge-nf-call-*` sysctls are off (`IFLA_BR_NF_CALL_IPTABLES` and `IFLA_BR_NF_CALL_IP6TABLES`).
    pub nf_call_iptables: bool,
    /// Whether a program has switched all-multicast mode on (`IFF_ALLMULTI`).
    pub allmulti: bool,
    /// `IFLA_TXQLEN`: length of the transmit queue, in packets.
    pub txqlen: u32,
    /// RFC 2863 operational state (`IFLA_OPERSTATE`), 6 is up.
    pub operstate: u8,
    /// The link's alias (`IFLA_IFALIAS`), empty if not set.
    pub alias: String,
    /// Flags of a bridge port; `None` for other links.
    pub port: Option<PortFlags>,
    /// Whether the sysctl `disable_ipv6` is set. `false` for a link that cannot have IPv6 at all.
    pub ipv6_off: bool,
    /// Whether this is a VXLAN device that cannot share its UDP port with cnm's VXLAN devices, for example because it
    /// has the flag `external` or `gbp`.
    pub has_exclusive_port: bool,
}

impl Link {
    /// Whether the link is of a kind that VPNs use.
    #[must_use]
    pub fn is_vpn(&self) -> bool {
        ["wireguard", "tun", "ovpn", "ovpn-dco", "xfrm", "vti", "vti6"].contains(&self.kind.name())
    }

    /// Returns the ifindex of the parent that a new macvlan or ipvlan gets if it is created on this link. `kind` is the
    /// new link's kind.
    ///
    /// The parent is usually this link itself. But the kernel does not stack a macvlan on a macvlan, or an ipvlan on an
    /// ipvlan. It attaches the new link to this link's parent instead.
    #[must_use]
    pub fn parent_for(&self, kind: &LinkKind) -> u32 {
        if self.is_a(kind) { self.parent } else { self.index }
    }

    /// Returns the kernel's name for the operational state.
    #[must_use]
    pub fn operstate_name(&self) -> &'static str {
        const NAMES: [&str; 7] = ["unknown", "notpresent", "down", "lowerlayerdown", "testing", "dormant", "up"];
        NAMES.get(usize::from(self.operstate)).copied().unwrap_or("unknown")
    }

    /// Returns whether the link has the given kind, such as macvlan. Ignores the settings inside `kind`, such as the
    /// macvlan mode.
    #[must_use]
    pub fn is_a(&self, kind: &LinkKind) -> bool {
        self.kind.name() == kind.name()
    }
}

/// Identifies a link by its name or by its ifindex.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Display)]
pub enum LinkName {
    /// The link with this ifindex.
    #[display("link {_0}")]
    Index(u32),
    /// The link with this interface name.
    Name(String),
}
