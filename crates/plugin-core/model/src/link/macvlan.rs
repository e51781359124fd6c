//! Modes of macvlan links.

use std::str::FromStr;

/// The mode of a macvlan link (`IFLA_MACVLAN_MODE`). The discriminants are the kernel's `MACVLAN_MODE_*` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    const ALL: [Self; 5] = [Self::Private, Self::Vepa, Self::Bridge, Self::Passthru, Self::Source];

    /// Converts one of the kernel's `MACVLAN_MODE_*` values to a mode. Returns `None` for an unknown value.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| *mode as u32 == number)
    }

    /// Returns the mode's name in configurations and in `ip link`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Vepa => "vepa",
            Self::Bridge => "bridge",
            Self::Passthru => "passthru",
            Self::Source => "source",
        }
    }
}

impl FromStr for MacvlanMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|mode| mode.as_str() == text && *mode != Self::Source);
        found.ok_or("not one of bridge, private, vepa, passthru")
    }
}
