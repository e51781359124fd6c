//! The firewall backends.

/// The firewall that has the rules for masquerading and published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Backend {
    /// nf_tables, by netlink.
    Nftables,
    /// iptables and ip6tables.
    Iptables,
}

impl Backend {
    /// Returns the backend with this name in a configuration.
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
