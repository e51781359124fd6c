//! The types that describe a new network as `docker network create` does: driver, subnets, options and labels.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::Family;

use super::driver::Driver;

/// A subnet of a new network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewSubnet {
    /// The subnet's network address and prefix length.
    pub subnet: IpNet,
    /// The gateway's address. `None` selects the subnet's first address.
    ///
    /// An overlay must have `None`, because it has no common gateway: each host uses the first address of its host
    /// subnet.
    pub gateway: Option<IpAddr>,
    /// The first and last address that containers may get. `None` allows the whole subnet.
    pub range: Option<(IpAddr, IpAddr)>,
}

impl From<IpNet> for NewSubnet {
    fn from(subnet: IpNet) -> Self {
        Self { subnet, gateway: None, range: None }
    }
}

/// The settings of a new network, which correspond to the flags of `docker network create`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewNetwork {
    /// The name of the network.
    pub name: String,
    /// The network's driver.
    pub driver: Driver,
    /// The network's subnets. Each container gets one address from each subnet. If the list is empty and `dhcp` is
    /// false, containers get no addresses.
    pub subnets: Vec<NewSubnet>,
    /// Whether containers get their addresses from a DHCP server on the LAN. If so, `subnets` is empty.
    pub dhcp: bool,
    /// `--internal`: whether the network is cut off from all other networks.
    pub internal: bool,
    /// Whether the network's containers can resolve each other's names, through cnm's DNS server.
    pub dns: bool,
    /// The upstream DNS servers. If the list is empty, the host's servers are used.
    pub dns_servers: Vec<IpAddr>,
    /// The driver's options (`-o KEY=VALUE`). A key may be Docker's, podman's or the CNI plugin's name for the option.
    pub options: BTreeMap<String, String>,
    /// `--label`: metadata by which users can filter networks.
    pub labels: BTreeMap<String, String>,
}

/// The user's choice of address families for a new network. For each family, `Some(true)` enables it and `Some(false)`
/// disables it. `None` means that the user has made no choice, so the `--subnet` flags decide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Families {
    /// Whether the network has IPv4 (`--ipv4`).
    pub v4: Option<bool>,
    /// Whether the network has IPv6 (`--ipv6`).
    pub v6: Option<bool>,
}

impl Families {
    /// Returns `Some(true)` for each family that has a subnet, and `None` for a family without one.
    pub fn of_subnets(subnets: &[NewSubnet]) -> Self {
        let v4 = subnets.iter().any(|new| new.subnet.addr().is_ipv4());
        let v6 = subnets.iter().any(|new| new.subnet.addr().is_ipv6());
        Self { v4: v4.then_some(true), v6: v6.then_some(true) }
    }

    /// Takes the value from `fallback` for each family that is `None`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self { v4: self.v4.or(fallback.v4), v6: self.v6.or(fallback.v6) }
    }

    pub(crate) const fn get(self, family: Family) -> Option<bool> {
        if family.is_v6() { self.v6 } else { self.v4 }
    }

    /// Whether the user has switched off the family of an address.
    pub(crate) fn excludes(self, address: IpAddr) -> bool {
        self.get(Family::of(address)) == Some(false)
    }
}
