//! A network as podman 5 describes it, and the CNI configuration for it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni::Error;
use ipnet::IpNet;
use libcni::runtime::{is_rootless_podman, state_directory};
use model::interface::first_address;
use serde::Deserialize;

use crate::new_network::{Conflist, Driver, Families, IpamDriver, NewNetwork, NewSubnet, Route};

/// The metric of routes in podman's own bridge networks.
const METRIC: u32 = 100;
/// The metric of routes in podman's own macvlan networks.
const MACVLAN_METRIC: u32 = 99;

/// The key of podman's option `--ipam-driver`.
pub const IPAM_DRIVER: &str = "driver";

/// The drivers of cnm with the names that they have in podman.
pub const DRIVERS: [(&str, Driver); 3] =
    [("overlay", Driver::Overlay), ("cnm-bridge", Driver::Bridge), ("cnm-macvlan", Driver::Macvlan)];

/// A network of podman with a driver of cnm. podman and netavark leave out what is empty.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PodmanNetwork {
    /// The name of the network.
    pub name: String,
    /// 64 hexadecimal digits.
    pub id: String,
    /// `--interface-name`: the bridge, or the parent of a macvlan network.
    pub network_interface: Option<String>,
    /// `--subnet`.
    pub subnets: Option<Vec<Subnet>>,
    /// `--ipv6`.
    pub ipv6_enabled: bool,
    /// `--internal`.
    pub internal: bool,
    /// Whether the network has container DNS.
    pub dns_enabled: bool,
    /// The options of the driver.
    pub options: Option<BTreeMap<String, String>>,
    /// `--label`. netavark does not pass the labels to the driver's `setup`.
    pub labels: Option<BTreeMap<String, String>>,
    ipam_options: Option<BTreeMap<String, String>>,
    routes: Option<Vec<PodmanRoute>>,
    network_dns_servers: Option<Vec<IpAddr>>,
}

/// `--route`: a route for containers.
#[derive(Debug, Clone, PartialEq, Deserialize)]
struct PodmanRoute {
    destination: IpNet,
    gateway: Option<IpAddr>,
    /// podman 6 has types of routes without a gateway.
    route_type: Option<String>,
    metric: Option<u32>,
}

impl PodmanRoute {
    /// Converts the route. A route with a gateway but no metric gets `default_metric`.
    fn to_route(&self, default_metric: u32) -> Result<Route, Error> {
        let Self { destination, gateway, metric, .. } = *self;
        if self.route_type.as_deref().is_some_and(|name| Route::TYPES_WITHOUT_GATEWAY.contains(&name)) {
            return Ok(Route { destination, gateway: None, metric });
        }
        if gateway.is_none() {
            return Err(Error::config(format!("--route {destination}: the route has no gateway")).with_details(
                format!("name one, or one of these types: {}", Route::TYPES_WITHOUT_GATEWAY.join(", ")),
            ));
        }
        Ok(Route { destination, gateway, metric: metric.or(Some(default_metric)) })
    }
}

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Subnet {
    pub subnet: IpNet,
    gateway: Option<IpAddr>,
    lease_range: Option<LeaseRange>,
}

/// `--ip-range`: the addresses for containers.
#[derive(Debug, Clone, PartialEq, Deserialize)]
struct LeaseRange {
    start_ip: Option<IpAddr>,
    end_ip: Option<IpAddr>,
}

/// The driver that has this name in podman. `None` if it is none of cnm.
pub fn find_driver(name: &str) -> Option<Driver> {
    DRIVERS.into_iter().find(|(known, _)| *known == name).map(|(_, driver)| driver)
}

impl PodmanNetwork {
    /// The value of podman's option `--ipam-driver`.
    pub fn ipam_driver(&self) -> IpamDriver {
        let name = self.ipam_options.as_ref().and_then(|options| options.get(IPAM_DRIVER));
        name.map(|name| IpamDriver::from_name(name)).unwrap_or_default()
    }

    /// The families that podman's flags ask for. podman has `--ipv6`, but cannot switch a family off.
    pub fn families(&self) -> Families {
        Families { v4: None, v6: self.ipv6_enabled.then_some(true) }
    }

    /// Converts the network to the description that `cnm network create` uses.
    pub fn to_new_network(&self, driver: Driver) -> NewNetwork {
        let mut options = self.options.clone().unwrap_or_default();
        if let Some(interface) = self.network_interface.as_ref().filter(|name| !name.is_empty()) {
            options.insert(driver.interface_option().to_owned(), interface.clone());
        }
        // An unknown mode is an error when the options are parsed.
        let driver = driver.with_mode(&options).unwrap_or(driver);
        let subnets: Vec<NewSubnet> = self.subnets.iter().flatten().map(Subnet::to_new_subnet).collect();
        // Networks with subnets have this value, too, so that podman does not choose the addresses.
        let wants_dhcp = self.ipam_driver() == IpamDriver::Dhcp;
        NewNetwork {
            name: self.name.clone(),
            driver,
            dhcp: wants_dhcp && subnets.is_empty(),
            subnets,
            internal: self.internal,
            dns: self.dns_enabled,
            dns_servers: self.network_dns_servers.clone().unwrap_or_default(),
            options,
            labels: self.labels.clone().unwrap_or_default(),
        }
    }

    /// Adds the routes for containers to the network's configuration.
    ///
    /// # Errors
    /// If the network cannot have one of them.
    pub fn add_routes(&self, driver: Driver, conflist: &mut Conflist) -> Result<(), Error> {
        let routes = self.routes.iter().flatten().map(|route| route.to_route(default_metric(driver)));
        let mut routes = routes.collect::<Result<Vec<Route>, Error>>()?;
        // Containers without addresses reach no gateway.
        routes.retain(|route| route.gateway.is_none() || conflist.has_ipam());
        conflist.add_routes(&routes)
    }
}

/// The metric of routes, as in podman's own networks. A container may have both, and uses the one with the lower
/// metric.
fn default_metric(driver: Driver) -> u32 {
    if driver == Driver::Macvlan { MACVLAN_METRIC } else { METRIC }
}

impl Subnet {
    fn to_new_subnet(&self) -> NewSubnet {
        let Self { subnet, gateway, lease_range } = self;
        let range = lease_range.as_ref().and_then(|LeaseRange { start_ip, end_ip }| {
            // podman's range may end with the broadcast address.
            let last = subnet.hosts().next_back()?;
            Some((start_ip.or_else(|| first_address(*subnet))?, end_ip.map_or(last, |end| end.min(last))))
        });
        NewSubnet { subnet: *subnet, gateway: *gateway, range }
    }
}

/// Converts a network of podman to a CNI configuration.
///
/// # Errors
/// If the network is not valid.
pub fn configuration(driver: Driver, network: &PodmanNetwork) -> Result<Conflist, Error> {
    let mut new = network.to_new_network(driver);
    let chosen = new.options.clone();
    new.options.entry("metric".to_owned()).or_insert_with(|| default_metric(driver).to_string());
    if driver == Driver::Overlay {
        // podman adds the first address of the subnet as gateway, but each host of an overlay has its own.
        new.subnets.iter_mut().for_each(|subnet| subnet.gateway = None);
    }

    let mut conflist = new.conflist()?;
    conflist.mark_created_by_podman(&network.id, &chosen);
    // COMPAT(0.1.0-beta): its networks have no key `mtu`, and keep the kernel's default.
    conflist.choose_postponed_mtu();
    if is_rootless_podman() {
        // Rootless podman cannot write to the default directory.
        conflist.set_reservation_directory(&state_directory().join("networks"));
    }
    network.add_routes(driver, &mut conflist)?;
    Ok(conflist)
}

#[cfg(test)]
mod tests;
