//! A network as podman 5 describes it, and the CNI configuration for it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::Path;

use cni::Error;
use ipnet::IpNet;
use model::interface::first_address;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::configuration::PODMAN_ID;
use crate::mtu;
use crate::new_network::{Driver, NewNetwork, NewSubnet, Route, add_routes};
use crate::podman::folders::{is_rootless, state_folder};

/// The metric of routes in podman's own bridge networks.
const METRIC: u32 = 100;
/// The metric of routes in podman's own macvlan networks.
const MACVLAN_METRIC: u32 = 99;

/// The key of podman's option `--ipam-driver`.
pub(crate) const IPAM_DRIVER: &str = "driver";

/// Our drivers with the names that they have in podman.
pub(crate) const DRIVERS: [(&str, Driver); 3] =
    [("overlay", Driver::Overlay), ("cnm-bridge", Driver::Bridge), ("cnm-macvlan", Driver::Macvlan)];

/// A network of podman with one of our drivers. podman and netavark leave out what is empty.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Network {
    pub(crate) name: String,
    /// 64 hexadecimal digits.
    pub(crate) id: String,
    /// `--interface-name`: the bridge, or the parent of a macvlan network.
    pub(crate) network_interface: Option<String>,
    pub(crate) subnets: Option<Vec<Subnet>>,
    pub(crate) ipv6_enabled: bool,
    pub(crate) internal: bool,
    pub(crate) dns_enabled: bool,
    pub(crate) options: Option<BTreeMap<String, String>>,
    /// netavark does not pass them to `setup`.
    pub(crate) labels: Option<BTreeMap<String, String>>,
    pub(crate) ipam_options: Option<BTreeMap<String, String>>,
    pub(crate) routes: Option<Vec<PodmanRoute>>,
    pub(crate) network_dns_servers: Option<Vec<IpAddr>>,
}

/// `--route`: a route for containers.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct PodmanRoute {
    destination: IpNet,
    gateway: Option<IpAddr>,
    /// podman 6 has types of routes without a gateway.
    route_type: Option<String>,
    metric: Option<u32>,
}

impl PodmanRoute {
    /// Converts the route. `default_metric` is that of podman's own networks.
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
pub(crate) struct Subnet {
    pub(crate) subnet: IpNet,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) lease_range: Option<LeaseRange>,
}

/// `--ip-range`: the addresses for containers.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct LeaseRange {
    pub(crate) start_ip: Option<IpAddr>,
    pub(crate) end_ip: Option<IpAddr>,
}

/// The driver whose program has this name. `None` if it is `cnm`.
pub(crate) fn driver_of_program(program: &OsStr) -> Option<Driver> {
    let program = Path::new(program).file_name()?;
    DRIVERS.into_iter().find(|(name, _)| program == *name).map(|(_, driver)| driver)
}

impl Network {
    /// The value of podman's option `--ipam-driver`.
    pub(crate) fn ipam_driver(&self) -> Option<&str> {
        self.ipam_options.as_ref()?.get(IPAM_DRIVER).map(String::as_str)
    }

    /// Converts the network to the description that `cnm network create` uses.
    pub(crate) fn to_new_network(&self, driver: Driver) -> NewNetwork {
        let mut options = self.options.clone().unwrap_or_default();
        if let Some(interface) = self.network_interface.as_ref().filter(|name| !name.is_empty()) {
            options.insert(driver.interface_option().to_owned(), interface.clone());
        }
        // An unknown mode is an error when the options are parsed.
        let driver = driver.with_mode(&options).unwrap_or(driver);
        let subnets: Vec<NewSubnet> = self.subnets.iter().flatten().map(Subnet::to_new_subnet).collect();
        // Networks with subnets have this value, too, so that podman does not choose the addresses.
        let wants_dhcp = self.ipam_driver() == Some("dhcp");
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
    pub(crate) fn add_routes(&self, driver: Driver, conflist: &mut Value) -> Result<(), Error> {
        let routes = self.routes.iter().flatten().map(|route| route.to_route(default_metric(driver)));
        let mut routes = routes.collect::<Result<Vec<Route>, Error>>()?;
        // Containers without addresses reach no gateway.
        routes.retain(|route| route.gateway.is_none() || !conflist["plugins"][0]["ipam"].is_null());
        add_routes(conflist, &routes)
    }
}

/// The metric of routes, as in podman's own networks. A container may have both, and uses the one with the lower metric.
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
pub(crate) fn configuration(driver: Driver, network: &Network) -> Result<Value, Error> {
    let mut new = network.to_new_network(driver);
    let chosen = new.options.clone();
    new.options.entry("metric".to_owned()).or_insert_with(|| default_metric(driver).to_string());
    if driver == Driver::Overlay {
        // podman adds the first address of the subnet as gateway, but each host of an overlay has its own.
        new.subnets.iter_mut().for_each(|subnet| subnet.gateway = None);
    }
    let mut conflist = new.conflist()?;
    // What `cnm network inspect` shows.
    conflist["args"]["podman_options"] = json!(chosen);
    conflist[PODMAN_ID] = json!(network.id);
    // No plugins from `/etc/cni/net.d`.
    conflist["loadOnlyInlinedPlugins"] = json!(true);
    // Networks of earlier versions have no MTU. They keep that of the kernel.
    mtu::choose(&mut conflist["plugins"][0], &json!(0));
    let ipam = &mut conflist["plugins"][0]["ipam"];
    if is_rootless() && ipam.get("type").is_some_and(|kind| kind == "host-local") {
        // Makes `host-local` save its addresses in a folder that rootless podman can write to.
        ipam["dataDir"] = json!(state_folder().join("networks"));
    }
    network.add_routes(driver, &mut conflist)?;
    Ok(conflist)
}

#[cfg(test)]
mod tests;
