//! The modes and flags of macvlan and ipvlan links, with their numbers in the kernel, and their names in configurations
//! and in `ip link`.

use strum::{Display, EnumString, FromRepr};

/// The mode of a macvlan link (`IFLA_MACVLAN_MODE`). The discriminants are the kernel's `MACVLAN_MODE_*` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, FromRepr)]
#[strum(serialize_all = "lowercase")]
pub enum MacvlanMode {
    /// The macvlan cannot communicate with other macvlans on the same parent.
    Private = 1,
    /// All traffic leaves by the parent. Other macvlans on it are reached only if the switch sends frames back.
    Vepa = 2,
    /// Other macvlans on the same parent are reached directly.
    Bridge = 4,
    /// The only macvlan on its parent, with the parent's MAC address.
    Passthru = 8,
    /// The macvlan receives frames only from listed source MAC addresses. cnm recognises this mode but cannot create
    /// it.
    Source = 16,
}

impl MacvlanMode {
    /// Converts one of the kernel's `MACVLAN_MODE_*` values to a mode. Returns `None` for an unknown value.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        Self::from_repr(number as usize)
    }
}

/// The mode of an ipvlan link (`IFLA_IPVLAN_MODE`). The discriminants are the kernel's `IPVLAN_MODE_*` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, FromRepr)]
#[strum(serialize_all = "lowercase")]
pub enum IpvlanMode {
    /// Switches by MAC address: ARP and broadcasts reach every ipvlan on the parent.
    L2 = 0,
    /// Routes by IP address: no ARP, no broadcasts, no multicasts.
    L3 = 1,
    /// As L3, but packets pass the host's netfilter, so that connection tracking works.
    L3s = 2,
}

impl IpvlanMode {
    /// Converts one of the kernel's `IPVLAN_MODE_*` values to a mode.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::from_repr(number.into())
    }
}

/// How ipvlan links on the same parent reach each other (`IFLA_IPVLAN_FLAGS`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, FromRepr)]
#[strum(serialize_all = "lowercase")]
pub enum IpvlanFlag {
    /// The links reach each other directly.
    Bridge = 0,
    /// The links do not reach each other.
    Private = 1,
    /// The links reach each other through an external switch that sends packets back (802.1Qbg).
    Vepa = 2,
}

impl IpvlanFlag {
    /// Converts one of the kernel's `IPVLAN_F_*` values to a flag; 0 becomes `Bridge`.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::from_repr(number.into())
    }
}
