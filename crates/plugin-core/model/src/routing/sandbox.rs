//! The settings of the plugins `sbr` (source-based routing) and `vrf`. Both give a link in the sandbox a separate
//! routing table.

use std::net::IpAddr;

use derive_more::Display;
use ipnet::IpNet;

use crate::{Address, Route};

/// The settings for source-based routing on one of a container's links. A packet leaves through this link if its source
/// address is one of the link's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRouting {
    /// Name of the link.
    pub link: String,
    /// The link's addresses, with their gateways.
    pub sources: Vec<Source>,
    /// The routing table for packets from the link's addresses.
    ///
    /// If a table is given, cnm only adds rules that point to the table, and changes no routes. With `None`, cnm picks
    /// an unused table for each address, and copies the link's routes into that table.
    pub table: Option<u32>,
    /// Which of the link's routes stay in the table `main` after they are copied to the link's own table.
    pub kept: KeptRoutes,
    /// Whether the sockets that are bound to the link get a rule for the table of their family's first address.
    pub routes_bound_sockets: bool,
}

/// Which routes of a link stay in the table `main` when source-based routing gives the link a table of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptRoutes {
    /// No routes stay, so connections that the container opens leave by other links.
    Nothing,
    /// Only the routes to the link's subnets stay.
    Subnets,
    /// All of the link's routes stay.
    All,
}

/// A container address with source-based routing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The address, with the prefix length of its subnet.
    pub address: IpNet,
    /// Next hop of the default route for packets from this address; `None` if there is no such route.
    pub gateway: Option<IpAddr>,
}

/// A policy routing rule in a container that selects the routing table for one source address, like
/// `ip rule add from 10.1.2.3 lookup 100`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("from {source} lookup {table}")]
pub struct SourceRule {
    /// The source address that the rule matches.
    pub source: IpAddr,
    /// The first and the last source port that the rule matches. `None` matches all packets.
    pub ports: Option<(u16, u16)>,
    /// The rule skips the packets whose mark has one of these bits.
    pub skipped_marks: u32,
    /// The routing table in which matching packets are looked up.
    pub table: u32,
}

/// A container's link that is a port of a VRF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VrfPort {
    /// Name of the VRF. It is created if it does not exist.
    pub vrf: String,
    /// The VRF's routing table. With `None`, an existing VRF keeps its table, and a new VRF gets an unused table.
    pub table: Option<u32>,
    /// Name of the link.
    pub link: String,
    /// The addresses of the link. They are listed so that cnm can restore them: the kernel may delete the IPv6
    /// addresses when the link joins the VRF.
    pub addresses: Vec<Address>,
    /// The routes through the link. They are listed so that cnm can add them to the VRF's table: the kernel deletes
    /// them when the link joins the VRF.
    pub routes: Vec<Route>,
}
