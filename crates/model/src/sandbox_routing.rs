//! What `sbr` and `vrf` describe: links of the sandbox with routing tables of their own.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::{Address, Route};

/// Source-based routing: packets from the addresses of a link in the sandbox leave by this link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRouting {
    /// Name of the link.
    pub link: String,
    /// Its addresses.
    pub sources: Vec<Source>,
    /// The routing table of all addresses. Its routes are not changed. `None`: each address gets an unused table, into
    /// which the routes of the link are moved.
    pub table: Option<u32>,
    /// The routes that stay in the table `main`, too.
    pub kept: KeptRoutes,
}

/// The routes of a link that stay in the table `main`, although packets from the link's addresses do not use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptRoutes {
    /// None: connections that the container opens leave by other links.
    Nothing,
    /// Those to the subnets of the link.
    Subnets,
    /// All.
    All,
}

/// An address whose packets leave by the link that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The address, with the prefix length of its subnet.
    pub address: IpNet,
    /// Next hop of the default route for packets from this address; `None` if there is no such route.
    pub gateway: Option<IpAddr>,
}

/// A policy routing rule of the sandbox: packets from one address are routed by a table, `ip rule add from 10.1.2.3
/// lookup 100`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceRule {
    /// The address.
    pub source: IpAddr,
    /// The routing table.
    pub table: u32,
}

impl fmt::Display for SourceRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from {} lookup {}", self.source, self.table)
    }
}

/// A link of the sandbox that belongs to a VRF: a master with a routing table of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VrfPort {
    /// Name of the VRF. It is created if it does not exist.
    pub vrf: String,
    /// Its routing table; `None` is that of the existing VRF, or an unused one.
    pub table: Option<u32>,
    /// Name of the link.
    pub link: String,
    /// The addresses of the link. The kernel may delete those of IPv6 when the link joins the VRF.
    pub addresses: Vec<Address>,
    /// The routes by the link. The kernel deletes them when the link joins the VRF.
    pub routes: Vec<Route>,
}
