//! The firewall backends in which cnm can create its rules: nftables and iptables.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

/// Whether cnm uses nftables or iptables to create rules, such as the rules for masquerading and published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Backend {
    /// nftables, which cnm configures directly through netlink.
    Nftables,
    /// iptables and ip6tables.
    Iptables,
}

impl Backend {
    /// Returns the backend's name in configurations.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}
