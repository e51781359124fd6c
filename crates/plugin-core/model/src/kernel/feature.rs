//! Features that some kernels lack: kinds of links, and traffic shaping.

use derive_more::Display;

use crate::LinkKind;

/// A part of the kernel. It is built in, in a module that the kernel loads on demand, or missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{} ({})", self.module(), self.option())]
pub enum KernelFeature {
    /// The ifb device, for limiting the rate of incoming traffic. The kernel can queue only outgoing packets, so a
    /// link's incoming packets are redirected to an ifb device, and queued there.
    Ifb,
    /// The queueing discipline tbf (token bucket filter): one rate for all packets.
    Tbf,
    /// The queueing discipline htb (hierarchical token bucket): a rate for each class of packets.
    Htb,
    /// The queueing discipline ingress. It holds the filters for packets that arrive at a link.
    Ingress,
    /// The classifier u32, which compares bytes of a packet.
    U32,
    /// The action mirred, which redirects packets to another link.
    Mirred,
    /// Bridges.
    Bridge,
    /// Veth pairs.
    Veth,
    /// VXLAN devices.
    Vxlan,
    /// VLAN interfaces.
    Vlan,
    /// Macvlan links.
    Macvlan,
    /// Ipvlan links.
    Ipvlan,
    /// Dummy links.
    Dummy,
    /// Tap links.
    Tun,
    /// VRFs.
    Vrf,
    /// WireGuard devices.
    Wireguard,
}

/// The names under which the kernel knows a [`KernelFeature`].
struct KernelNames {
    link_kind: Option<&'static str>,
    module: &'static str,
    option: &'static str,
}

impl KernelFeature {
    /// Returns the feature that the kernel needs to create links of a kind. `None` if no plugin creates this kind.
    #[must_use]
    pub const fn of_link(kind: &LinkKind) -> Option<Self> {
        Some(match kind {
            LinkKind::Bridge { .. } => Self::Bridge,
            LinkKind::Veth => Self::Veth,
            LinkKind::Vxlan(_) => Self::Vxlan,
            LinkKind::Ifb => Self::Ifb,
            LinkKind::Macvlan { .. } => Self::Macvlan,
            LinkKind::Ipvlan { .. } => Self::Ipvlan,
            LinkKind::Vlan { .. } => Self::Vlan,
            LinkKind::Dummy => Self::Dummy,
            LinkKind::Tap(_) => Self::Tun,
            LinkKind::Vrf { .. } => Self::Vrf,
            LinkKind::Moved { .. } | LinkKind::Other(_) => return None,
        })
    }

    const fn names(self) -> KernelNames {
        let (link_kind, module, option) = match self {
            Self::Ifb => (Some("ifb"), "ifb", "CONFIG_IFB"),
            Self::Tbf => (None, "sch_tbf", "CONFIG_NET_SCH_TBF"),
            Self::Htb => (None, "sch_htb", "CONFIG_NET_SCH_HTB"),
            Self::Ingress => (None, "sch_ingress", "CONFIG_NET_SCH_INGRESS"),
            Self::U32 => (None, "cls_u32", "CONFIG_NET_CLS_U32"),
            Self::Mirred => (None, "act_mirred", "CONFIG_NET_ACT_MIRRED"),
            Self::Bridge => (Some("bridge"), "bridge", "CONFIG_BRIDGE"),
            Self::Veth => (Some("veth"), "veth", "CONFIG_VETH"),
            Self::Vxlan => (Some("vxlan"), "vxlan", "CONFIG_VXLAN"),
            Self::Vlan => (Some("vlan"), "8021q", "CONFIG_VLAN_8021Q"),
            Self::Macvlan => (Some("macvlan"), "macvlan", "CONFIG_MACVLAN"),
            Self::Ipvlan => (Some("ipvlan"), "ipvlan", "CONFIG_IPVLAN"),
            Self::Dummy => (Some("dummy"), "dummy", "CONFIG_DUMMY"),
            Self::Tun => (Some("tun"), "tun", "CONFIG_TUN"),
            Self::Vrf => (Some("vrf"), "vrf", "CONFIG_NET_VRF"),
            Self::Wireguard => (Some("wireguard"), "wireguard", "CONFIG_WIREGUARD"),
        };
        KernelNames { link_kind, module, option }
    }

    /// Returns the kind of links (`IFLA_INFO_KIND`) that need this feature. `None` for queueing disciplines,
    /// classifiers and actions.
    #[must_use]
    pub const fn link_kind(self) -> Option<&'static str> {
        self.names().link_kind
    }

    /// Returns the kernel module, as `modprobe` takes it.
    #[must_use]
    pub const fn module(self) -> &'static str {
        self.names().module
    }

    /// Returns the kernel's build option for this feature, for example `CONFIG_VXLAN`.
    #[must_use]
    pub const fn option(self) -> &'static str {
        self.names().option
    }
}
