//! The kinds of links, with the settings that only one kind has.

use strum::IntoStaticStr;

use super::{IpvlanFlag, IpvlanMode, MacvlanMode, Tap, Vxlan};

/// What a link is: `IFLA_INFO_KIND` and the settings of `IFLA_INFO_DATA` that drivers use.
#[derive(Debug, Clone, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum LinkKind {
    /// A Linux bridge.
    Bridge {
        /// Whether the bridge filters frames by VLAN (`IFLA_BR_VLAN_FILTERING`).
        vlan_filtering: bool,
    },
    /// One end of a veth pair.
    Veth,
    /// A VXLAN device (RFC 7348).
    Vxlan(Vxlan),
    /// An IFB (intermediate functional block) device, for traffic shaping. Packets that are redirected to it go through
    /// its qdisc, and then continue on their original path.
    Ifb,
    /// A link with a MAC address of its own on the network of its parent.
    Macvlan {
        /// How the macvlan reaches other macvlans on its parent (`IFLA_MACVLAN_MODE`).
        mode: MacvlanMode,
        /// The maximum number of broadcast packets that can be queued for delivery (`IFLA_MACVLAN_BC_QUEUE_LEN`).
        /// `None` is the kernel's default, 1000.
        broadcast_queue: Option<u32>,
        /// The threshold for queueing multicast packets (`IFLA_MACVLAN_BC_CUTOFF`). If more macvlans than this number
        /// receive a packet, it goes through the broadcast queue instead of being delivered at once. `None` is the
        /// kernel's default, 1. With -1, no packet is queued.
        broadcast_cutoff: Option<i32>,
    },
    /// A link with IP addresses of its own and the MAC address of its parent.
    Ipvlan {
        /// Whether the ipvlan works on layer 2 or layer 3 (`IFLA_IPVLAN_MODE`).
        mode: IpvlanMode,
        /// How the ipvlan reaches other ipvlans on its parent (`IFLA_IPVLAN_FLAGS`).
        flag: IpvlanFlag,
    },
    /// An IEEE 802.1Q VLAN of its parent.
    Vlan {
        /// VLAN id, 0 to 4094.
        id: u16,
    },
    /// A dummy: packets sent to it are dropped.
    Dummy,
    /// A tap device: a user-space program reads and writes its frames. For example, a hypervisor uses it to connect a
    /// virtual machine.
    Tap(Tap),
    /// A VRF: a master device whose ports use a separate routing table.
    Vrf {
        /// The VRF's routing table (`IFLA_VRF_TABLE`).
        table: u32,
    },
    /// Any link of the host, for example a network card. It is moved into the sandbox instead of created.
    Moved {
        /// The link's name on the host. Empty for commands other than ADD, which do not need the name.
        from: String,
    },
    /// A kind of link that cnm's drivers never create. The string is its `IFLA_INFO_KIND`, which is empty for hardware
    /// and the loopback device.
    Other(String),
}

impl Default for LinkKind {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl LinkKind {
    /// Returns the kernel's name for this kind of link (`IFLA_INFO_KIND`), such as `bridge`. For [`LinkKind::Moved`],
    /// the kind is unknown, so the result is the generic word `interface`.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Tap(_) => "tun",
            Self::Moved { .. } => "interface",
            Self::Other(name) => name,
            _ => <&'static str>::from(self),
        }
    }

    /// Compares the wanted kind (`self`) with the actual kind (`have`) of the link called `name`.
    ///
    /// Returns the first difference, worded to follow the link's name in a message: `has mode vepa, not bridge`.
    #[must_use]
    pub fn difference(&self, name: &str, have: &Self) -> Option<String> {
        match (self, have) {
            (Self::Bridge { vlan_filtering: true }, Self::Bridge { vlan_filtering: false }) => Some(format!(
                "has VLAN filtering off; switch it on with: ip link set {name} type bridge vlan_filtering 1"
            )),
            (Self::Vxlan(want), Self::Vxlan(have)) => want.difference(have),
            (Self::Macvlan { mode: want, .. }, Self::Macvlan { mode: have, .. }) if want != have => {
                Some(format!("has mode {have}, not {want}"))
            }
            (Self::Ipvlan { mode: want, .. }, Self::Ipvlan { mode: have, .. }) if want != have => {
                Some(format!("has mode {have}, not {want}"))
            }
            (Self::Ipvlan { flag: want, .. }, Self::Ipvlan { flag: have, .. }) if want != have => {
                Some(format!("has the ipvlan flag `{have}`, not `{want}`"))
            }
            (Self::Vlan { id: want }, Self::Vlan { id: have }) if want != have => {
                Some(format!("has VLAN id {have}, not {want}"))
            }
            (Self::Tap(want), Self::Tap(have)) => want.difference(have),
            (Self::Moved { .. }, _) => None,
            _ if self.name() != have.name() => {
                let have = if have.name().is_empty() { "a physical device or lo" } else { have.name() };
                Some(format!("is not a {} but {have}", self.name()))
            }
            _ => None,
        }
    }
}
