//! A new network in the terms of Docker.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::driver::Driver;

/// A subnet of a new network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewSubnet {
    /// Its first address and prefix length.
    pub subnet: IpNet,
    /// `None`: the first address of the subnet; on overlays, the first address of each host subnet.
    pub gateway: Option<IpAddr>,
    /// First and last address for containers. `None`: all addresses of the subnet.
    pub range: Option<(IpAddr, IpAddr)>,
}

impl From<IpNet> for NewSubnet {
    fn from(subnet: IpNet) -> Self {
        Self { subnet, gateway: None, range: None }
    }
}

/// The description of a new network, with the terms of Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewNetwork {
    /// The name of the network.
    pub name: String,
    /// Its driver.
    pub driver: Driver,
    /// Each container gets an address from each subnet. Without subnets, containers get no addresses.
    pub subnets: Vec<NewSubnet>,
    /// Containers get their addresses from a DHCP server of the LAN. Then there are no subnets.
    pub dhcp: bool,
    /// No connection to other networks.
    pub internal: bool,
    /// Whether the network has container DNS.
    pub dns: bool,
    /// The upstream DNS servers. If there are none, those of the host.
    pub dns_servers: Vec<IpAddr>,
    /// The driver's options (`-o KEY=VALUE`), with the names of Docker, podman or the plugin.
    pub options: BTreeMap<String, String>,
    /// Labels for filters.
    pub labels: BTreeMap<String, String>,
}
