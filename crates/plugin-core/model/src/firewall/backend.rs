//! The firewall backends in which cnm can create its rules: nftables and iptables.

use serde::{Deserialize, Serialize};

/// Whether cnm uses nftables or iptables to create rules, such as the rules for masquerading and published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Backend {
    /// nftables, which cnm configures directly through netlink.
    Nftables,
    /// iptables and ip6tables.
    Iptables,
}

impl Backend {
    /// Parses a backend's name as a configuration spells it: `nftables` or `iptables`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Nftables, Self::Iptables].into_iter().find(|backend| backend.name() == name)
    }

    /// Returns the backend's name in configurations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
        }
    }
}
