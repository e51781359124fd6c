//! A new network in the terms of Docker.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::Family;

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
    /// The upstream DNS servers. If the list is empty, the host's servers are used.
    pub dns_servers: Vec<IpAddr>,
    /// The driver's options (`-o KEY=VALUE`), with the names of Docker, podman or the plugin.
    pub options: BTreeMap<String, String>,
    /// Labels for filters.
    pub labels: BTreeMap<String, String>,
}

/// Whether the user wants IPv4 and IPv6 in a new network. `None` means that the subnets decide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Families {
    /// `--ipv4`.
    pub v4: Option<bool>,
    /// `--ipv6`.
    pub v6: Option<bool>,
}

impl Families {
    /// Returns `Some(true)` for each family that has a subnet, and leaves the other family open.
    pub fn of_subnets(subnets: &[NewSubnet]) -> Self {
        let mut families = Self::default();
        for new in subnets {
            match new.subnet {
                IpNet::V4(_) => families.v4 = Some(true),
                IpNet::V6(_) => families.v6 = Some(true),
            }
        }
        families
    }

    /// Fills the open choices from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self { v4: self.v4.or(fallback.v4), v6: self.v6.or(fallback.v6) }
    }

    /// The choice for one family.
    pub(crate) const fn get(self, family: Family) -> Option<bool> {
        if family.is_v6() { self.v6 } else { self.v4 }
    }

    /// Whether the user has switched off the family of an address.
    pub(crate) fn excludes(self, address: IpAddr) -> bool {
        self.get(Family::of(address)) == Some(false)
    }
}
