//! The types [`PolicyRule`] and [`LinkNetwork`].

use std::fmt;

use ipnet::IpNet;

use crate::{Family, Route};

/// A policy routing rule of any program that selects a table, like `ip rule add from 10.1.2.0/24 lookup 100`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRule {
    /// The address family of the packets.
    pub family: Family,
    /// A lower number comes first. With 0, the kernel puts a new rule before all rules except the one for `local`.
    pub priority: u32,
    /// The source addresses that the rule matches. `None` matches all.
    pub source: Option<IpNet>,
    /// The destination addresses that the rule matches. `None` matches all.
    pub destination: Option<IpNet>,
    /// The interface to which a socket must be bound. An empty name matches all packets.
    pub oif: String,
    /// The mark that a packet must have. 0 matches all packets.
    pub mark: u32,
    /// Whether an existing rule has further conditions, such as ports.
    pub has_other_selectors: bool,
    /// The routing table in which matching packets are looked up.
    pub table: u32,
    /// The label that says which program has added the rule (`RTPROT_…`).
    pub protocol: u8,
}

impl PolicyRule {
    /// `RTPROT_KERNEL`, the label of cnm's rules. systemd-networkd deletes the rules with other labels.
    pub const OWN_PROTOCOL: u8 = 2;

    /// Returns a rule that selects `table` for all packets of a family.
    #[must_use]
    pub const fn new(family: Family, table: u32) -> Self {
        Self {
            family,
            priority: 0,
            source: None,
            destination: None,
            oif: String::new(),
            mark: 0,
            has_other_selectors: false,
            table,
            protocol: Self::OWN_PROTOCOL,
        }
    }
}

impl fmt::Display for PolicyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source {
            Some(source) => write!(f, "from {source}")?,
            None => f.write_str("from all")?,
        }
        if let Some(destination) = self.destination {
            write!(f, " to {destination}")?;
        }
        if !self.oif.is_empty() {
            write!(f, " oif {}", self.oif)?;
        }
        if self.mark != 0 {
            write!(f, " fwmark {:#x}", self.mark)?;
        }
        write!(f, " lookup {}", self.table)
    }
}

/// The addresses and routes of a host link that the kernel would not create again in another namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkNetwork {
    /// The global addresses, except IPv6 addresses that expire.
    pub addresses: Vec<IpNet>,
    /// The routes of all tables, except those for an address's subnet and those from router advertisements.
    pub routes: Vec<Route>,
}
