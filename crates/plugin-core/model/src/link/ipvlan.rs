//! The modes and flags of ipvlan links, with their numbers in the kernel and their names in configurations.

use std::str::FromStr;

/// The mode of an ipvlan link (`IFLA_IPVLAN_MODE`). The discriminants are the kernel's `IPVLAN_MODE_*` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IpvlanMode {
    /// Switches by MAC address: ARP and broadcasts reach every ipvlan on the parent.
    L2 = 0,
    /// Routes by IP address: no ARP, no broadcasts, no multicasts.
    L3 = 1,
    /// As L3, but packets pass the host's netfilter, so that connection tracking works.
    L3s = 2,
}

impl IpvlanMode {
    const ALL: [Self; 3] = [Self::L2, Self::L3, Self::L3s];

    /// Converts one of the kernel's `IPVLAN_MODE_*` values to a mode.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| *mode as u16 == number)
    }

    /// Returns the mode's name in configurations and in `ip link`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::L2 => "l2",
            Self::L3 => "l3",
            Self::L3s => "l3s",
        }
    }
}

impl FromStr for IpvlanMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == text).ok_or("not one of l2, l3, l3s")
    }
}

/// How ipvlan links on the same parent reach each other (`IFLA_IPVLAN_FLAGS`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IpvlanFlag {
    /// The links reach each other directly.
    Bridge = 0,
    /// The links do not reach each other.
    Private = 1,
    /// The links reach each other through an external switch that sends packets back (802.1Qbg).
    Vepa = 2,
}

impl IpvlanFlag {
    const ALL: [Self; 3] = [Self::Bridge, Self::Private, Self::Vepa];

    /// Converts one of the kernel's `IPVLAN_F_*` values to a flag; 0 becomes `Bridge`.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|flag| *flag as u16 == number)
    }

    /// Returns the flag's name in configurations and in `ip link`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Private => "private",
            Self::Vepa => "vepa",
        }
    }
}

impl FromStr for IpvlanFlag {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|flag| flag.as_str() == text).ok_or("not one of bridge, private, vepa")
    }
}
