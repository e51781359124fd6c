//! Types that describe the settings of a port of a Linux bridge: its flags (`bridge link`) and its VLANs
//! (`bridge vlan`).

use std::fmt;

/// Flags of a bridge port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PortFlags {
    /// Hairpin mode (`IFLA_BRPORT_MODE`): whether the bridge may send a frame back out of the port on which it arrived.
    pub hairpin: bool,
    /// Whether the port is isolated (`IFLA_BRPORT_ISOLATED`). The bridge forwards no frames between two isolated ports.
    pub isolated: bool,
    /// `IFLA_BRPORT_NEIGH_SUPPRESS`: the bridge answers ARP and ND requests for neighbours that it knows.
    pub suppress: bool,
    /// Whether MAC learning (`IFLA_BRPORT_LEARNING`) is disabled. The bridge then knows the MAC addresses behind the
    /// port only from static FDB entries.
    pub no_learning: bool,
    /// Which frames without a known destination the bridge floods to this port.
    pub flood: Flood,
}

/// Which frames a bridge floods to a port. Corresponds to the port's flags `IFLA_BRPORT_UNICAST_FLOOD`,
/// `IFLA_BRPORT_MCAST_FLOOD` and `IFLA_BRPORT_BCAST_FLOOD`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Flood {
    /// Floods broadcasts, multicasts and frames for unknown unicast addresses to the port.
    #[default]
    All,
    /// Broadcasts and multicasts, but no frames to an unknown unicast address.
    Multicast,
    /// No frames are flooded to the port.
    Nothing,
}

impl fmt::Display for PortFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let switch = |on: bool| if on { "on" } else { "off" };
        write!(f, "hairpin {}, isolated {}", switch(self.hairpin), switch(self.isolated))?;
        write!(f, ", neigh_suppress {}, learning {}", switch(self.suppress), switch(!self.no_learning))?;
        f.write_str(match self.flood {
            Flood::All => ", flood on",
            Flood::Multicast => ", flood on for multicasts only",
            Flood::Nothing => ", flood off",
        })
    }
}

/// VLANs of a bridge port, `first..=last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VlanRange {
    /// First VLAN id of the range, 1 to 4094.
    pub first: u16,
    /// Last VLAN id of the range, from `first` to 4094.
    pub last: u16,
    /// Whether this is the port's native VLAN, which carries untagged frames (`BRIDGE_VLAN_INFO_PVID` and
    /// `…_UNTAGGED`).
    pub native: bool,
}

/// One VLAN of a bridge port as the kernel shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortVlan {
    /// VLAN id, 1 to 4094.
    pub id: u16,
    /// Whether incoming untagged frames belong to this VLAN (`BRIDGE_VLAN_INFO_PVID`).
    pub pvid: bool,
    /// Whether this VLAN's frames leave without a tag (`BRIDGE_VLAN_INFO_UNTAGGED`).
    pub untagged: bool,
}

impl fmt::Display for PortVlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VLAN {}", self.id)?;
        f.write_str(match (self.pvid, self.untagged) {
            (true, true) => " untagged",
            (true, false) => " as PVID, tagged on the way out",
            (false, true) => " untagged on the way out",
            (false, false) => " tagged",
        })
    }
}
