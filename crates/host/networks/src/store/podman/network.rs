//! Converts the JSON of a podman 5 network to a CNI configuration. podman 5 uses netavark instead of CNI, so cnm's
//! netavark drivers need this conversion to call the CNI plugins.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::metadata::PODMAN_ID;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{is_rootless_podman, state_directory};
use engine_client::owner::STARTING;
use ipnet::IpNet;
use model::interface::first_address;
use serde::Deserialize;

use super::rootless::admit_pasta;
use crate::new_network::{Conflist, Driver, Families, IpamDriver, NewNetwork, NewSubnet, Route};

/// The metric of routes in podman's own bridge networks.
pub(crate) const BRIDGE_METRIC: u32 = 100;
/// The metric of routes in podman's own macvlan networks.
const MACVLAN_METRIC: u32 = 99;

/// The key in podman's `ipam_options` that holds the value of `--ipam-driver`.
pub const IPAM_DRIVER: &str = "driver";

/// The key in podman's `ipam_options` by which cnm's driver marks a network whose MTU follows the uplink.
pub const UPLINK_MTU: &str = "cnm_uplink_mtu";

/// cnm's drivers, each with its name in `podman network create --driver`.
pub const DRIVERS: [(&str, Driver); 3] =
    [("overlay", Driver::Overlay), ("cnm-bridge", Driver::Bridge), ("cnm-macvlan", Driver::Macvlan)];

/// The JSON of a podman network that uses one of cnm's drivers. All fields are optional, because podman and netavark
/// omit empty values.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PodmanNetwork {
    /// The name of the network.
    pub name: String,
    /// podman's network id: 64 hexadecimal digits.
    pub id: String,
    /// `--interface-name`: the bridge, or the parent of a macvlan network.
    pub network_interface: Option<String>,
    /// The network's subnets (`podman network create --subnet`).
    pub subnets: Option<Vec<Subnet>>,
    /// Whether the network has IPv6 (`podman network create --ipv6`).
    pub ipv6_enabled: bool,
    /// Whether the network is isolated from external networks (`podman network create --internal`).
    pub internal: bool,
    /// Whether the network has container DNS.
    pub dns_enabled: bool,
    /// The driver's options (`podman network create --opt`).
    pub options: Option<BTreeMap<String, String>>,
    /// The network's labels (`podman network create --label`). They are missing when a container is connected, because
    /// netavark omits them from its `setup` request to the driver.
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
    /// The route's type, since podman 6. Types like `blackhole` need no gateway.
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
                format!("add a gateway, or one of these types: {}", Route::TYPES_WITHOUT_GATEWAY.join(", ")),
            ));
        }
        Ok(Route { destination, gateway, metric: metric.or(Some(default_metric)) })
    }
}

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Subnet {
    pub subnet: IpNet,
    pub gateway: Option<IpAddr>,
    lease_range: Option<LeaseRange>,
}

/// `--ip-range`: the addresses for containers.
#[derive(Debug, Clone, PartialEq, Deserialize)]
struct LeaseRange {
    start_ip: Option<IpAddr>,
    end_ip: Option<IpAddr>,
}

/// Returns cnm's driver for a podman driver name, or `None` if the name belongs to another project's driver.
pub fn find_driver(name: &str) -> Option<Driver> {
    DRIVERS.into_iter().find(|(known, _)| *known == name).map(|(_, driver)| driver)
}

impl PodmanNetwork {
    /// The value of podman's option `--ipam-driver`.
    pub fn ipam_driver(&self) -> IpamDriver {
        let name = self.ipam_options.as_ref().and_then(|options| options.get(IPAM_DRIVER));
        name.map(|name| IpamDriver::from_name(name)).unwrap_or_default()
    }

    /// Whether a new network takes its addresses by DHCP without `--ipam-driver dhcp`, as podman's own macvlan does
    /// without `--subnet`.
    pub fn implies_dhcp(&self, driver: Driver) -> bool {
        let ipam_driver = self.ipam_options.as_ref().and_then(|options| options.get(IPAM_DRIVER));
        let has_subnets = self.subnets.iter().flatten().next().is_some();
        driver == Driver::Macvlan && ipam_driver.is_none_or(String::is_empty) && !has_subnets && !self.internal
    }

    /// Sets `--ipam-driver dhcp`.
    pub fn use_dhcp(&mut self) {
        self.ipam_options.get_or_insert_default().insert(IPAM_DRIVER.to_owned(), "dhcp".to_owned());
    }

    /// Returns the user's choice of address families. podman only has the flag `--ipv6`, and no way to disable a
    /// family. So IPv6 is either enabled or unspecified (`None`), and IPv4 is always unspecified.
    pub fn families(&self) -> Families {
        Families { v4: None, v6: self.ipv6_enabled.then_some(true) }
    }

    /// Converts podman's network to a `NewNetwork`.
    pub fn to_new_network(&self, driver: Driver) -> NewNetwork {
        let mut options = self.options.clone().unwrap_or_default();
        if let Some(interface) = self.network_interface.as_ref().filter(|name| !name.is_empty()) {
            options.insert(driver.interface_option().to_owned(), interface.clone());
        }
        // Ignore an unknown `mode` here: `parsed_options::parse` reports it later.
        let driver = driver.with_mode(&options).unwrap_or(driver);
        let subnets: Vec<NewSubnet> = self.subnets.iter().flatten().map(Subnet::to_new_subnet).collect();
        // podman's JSON names the IPAM driver `dhcp` in two cases:
        // - The network has no subnets. Then the user really wants DHCP.
        // - The network has subnets. Then cnm has set `dhcp` itself, only to keep podman from assigning addresses.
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

    /// Returns the routes of `--route`. Fails if one has neither a gateway nor a type.
    pub fn routes(&self, driver: Driver) -> Result<Vec<Route>, Error> {
        self.routes.iter().flatten().map(|route| route.to_route(default_metric(driver))).collect()
    }

    /// Adds the routes for containers to the network's configuration.
    ///
    /// # Errors
    /// If a route is invalid, or does not work with the network's IPAM driver.
    pub fn add_routes(&self, driver: Driver, conflist: &mut Conflist) -> Result<(), Error> {
        let mut routes = self.routes(driver)?;
        // Without an IPAM plugin, drop the routes via a gateway: a container without an address cannot reach a gateway.
        routes.retain(|route| route.gateway.is_none() || conflist.has_ipam());
        conflist.add_routes(&routes)
    }
}

/// Returns the route metric that podman's own driver of the same kind uses. The metric decides which default route wins
/// in a container that is connected to both a podman network and a cnm network.
fn default_metric(driver: Driver) -> u32 {
    if driver == Driver::Macvlan { MACVLAN_METRIC } else { BRIDGE_METRIC }
}

impl Subnet {
    fn to_new_subnet(&self) -> NewSubnet {
        let Self { subnet, gateway, lease_range } = self;
        // podman's own drivers take 10.7.0.9/24 for 10.7.0.0/24.
        let subnet = &subnet.trunc();
        let range = lease_range.as_ref().and_then(|LeaseRange { start_ip, end_ip }| {
            // podman's range may end with the subnet's broadcast address, so limit it to the last host address.
            let last = subnet.hosts().next_back()?;
            Some((start_ip.or_else(|| first_address(*subnet))?, end_ip.map_or(last, |end| end.min(last))))
        });
        NewSubnet { subnet: *subnet, gateway: *gateway, range }
    }
}

/// Converts a podman network to a CNI configuration. Fails if the network's settings are invalid.
pub fn configuration(driver: Driver, network: &PodmanNetwork) -> Result<Conflist, Error> {
    let mut new = network.to_new_network(driver);
    // Remember the options as the user gave them, before the default metric is added.
    let user_options = new.options.clone();
    new.options.entry("metric".to_owned()).or_insert_with(|| default_metric(driver).to_string());
    if driver == Driver::Overlay {
        // Drop the gateway that podman fills in: in an overlay, each host has its own gateway address.
        new.subnets.iter_mut().for_each(|subnet| subnet.gateway = None);
    }

    let mut conflist = new.conflist()?;
    conflist.add_capability(PluginKind::Dnsname, STARTING);
    conflist.mark_created_by_engine(PODMAN_ID, &network.id, &user_options);
    // A network with neither that mark nor the option `mtu=0` keeps the kernel's default MTU.
    if network.ipam_options.as_ref().is_some_and(|options| options.contains_key(UPLINK_MTU)) {
        conflist.choose_missing_mtu();
    } else {
        conflist.choose_postponed_mtu();
    }
    if is_rootless_podman() {
        // Rootless podman cannot write to the directory in which `host-local` normally saves its addresses.
        conflist.set_reservation_directory(&state_directory().join("networks"));
        if new.driver == Driver::Bridge {
            admit_pasta(&mut conflist)?;
        }
    }
    network.add_routes(driver, &mut conflist)?;
    Ok(conflist)
}

#[cfg(test)]
mod tests;
