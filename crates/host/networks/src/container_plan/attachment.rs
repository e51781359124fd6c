//! Describes one of a container's networks for its plan.

use std::net::IpAddr;

use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use ipnet::IpNet;
use model::{AllowLists, AllowedPeer, Family, Protocol};
use serde_json::{Value, json};

use crate::new_network::EndpointSettings;
use crate::store::podman::BRIDGE_METRIC;

/// A container's connection to one network.
#[derive(Debug, Clone, Default)]
pub(super) struct Attachment {
    pub(super) network: String,
    /// The value of `--gw-priority`.
    pub(super) gw_priority: i64,
    pub(super) lists: AllowLists,
    /// Whether the user has chosen the metric of the default route.
    pub(super) has_explicit_metric: bool,
    /// Whether the runtime connects its networks in an order that changes from start to start, as podman does.
    pub(super) has_random_order: bool,
    pub(super) is_internal: bool,
    /// Whether the interface is in a LAN, whose machines it reaches without the host's routing.
    pub(super) is_in_lan: bool,
    /// The container's first address of each family, with its subnet's prefix length.
    pub(super) addresses: Vec<IpNet>,
    /// The destinations of the network's routes, other than its subnets and the default route.
    pub(super) routes: Vec<IpNet>,
    pub(super) ports: Vec<Port>,
    /// Whether the overlay's other hosts send clients to these ports.
    pub(super) has_ingress: bool,
    /// Whether another program manages the routing in the container: Docker, or a pod's Multus.
    pub(super) has_foreign_routing: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) host_port: HostPort,
    pub(super) container_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostPort {
    pub(super) family: Family,
    pub(super) protocol: Protocol,
    pub(super) number: u16,
    /// `None` for all of the host's addresses.
    pub(super) address: Option<IpAddr>,
}

impl HostPort {
    /// Whether other machines can connect to the port.
    pub(super) fn is_public(&self) -> bool {
        !self.address.is_some_and(|address| address.is_loopback())
    }
}

/// Where a network's `allowTo` lets containers connect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Nowhere,
    SomeAddresses,
    Internet,
    #[default]
    Everywhere,
}

impl Attachment {
    /// Describes the attachment `saved`. `network` is its saved configuration, and `lists` are the current lists.
    pub(super) fn new(saved: &SavedResult, network: &NetworkConfig, lists: AllowLists) -> Self {
        let all_addresses = saved.ip_nets();
        let first_of = |family| all_addresses.iter().copied().find(|address| Family::of(address.addr()) == family);
        let addresses = Vec::from_iter(Family::BOTH.into_iter().filter_map(first_of));
        let (default_routes, routes): (Vec<IpNet>, _) = read_routes(saved).partition(|route| route.prefix_len() == 0);
        let is_pod = saved.args.iter().any(|(key, value)| key == "K8S_POD_UID" && !value.is_empty());
        Self {
            network: network.name.clone(),
            gw_priority: EndpointSettings::read(&saved.config).gateway_priority.unwrap_or_default(),
            lists,
            has_explicit_metric: has_explicit_metric(network),
            has_random_order: network.metadata.origin == Origin::Podman,
            is_internal: network.driver_conf().is_internal(),
            is_in_lan: is_in_lan(network, &default_routes),
            routes,
            ports: read_ports(saved, network, &addresses),
            addresses,
            has_ingress: network.portmaps().any(|portmap| portmap.has_ingress()),
            has_foreign_routing: is_pod || network.metadata.origin == Origin::Docker,
        }
    }

    pub(super) fn address(&self, family: Family) -> Option<IpAddr> {
        self.address_in_subnet(family).map(|address| address.addr())
    }

    pub(super) fn address_in_subnet(&self, family: Family) -> Option<IpNet> {
        self.addresses.iter().copied().find(|address| Family::of(address.addr()) == family)
    }

    /// Returns the reach by which default routes are ranked.
    pub(super) fn reach(&self) -> Reach {
        let Some(list) = &self.lists.to else { return Reach::Everywhere };
        if self.has_explicit_metric {
            Reach::Everywhere
        } else if list.0.is_empty() {
            Reach::Nowhere
        } else if !self.has_random_order {
            // The user may have put this network first for its list.
            Reach::Everywhere
        } else if list.0.iter().any(|entry| entry.peer == AllowedPeer::Internet) {
            Reach::Internet
        } else {
            Reach::SomeAddresses
        }
    }
}

fn has_explicit_metric(network: &NetworkConfig) -> bool {
    let main_plugin = json!(network.main_plugin().conf);
    let is_podmans = network.metadata.origin == Origin::Podman;
    let is_explicit = |route: &Value| {
        let is_default_route = route["dst"].as_str().is_some_and(|destination| destination.ends_with("/0"));
        is_default_route && route["priority"].is_number() && !(is_podmans && route["priority"] == BRIDGE_METRIC)
    };
    network.metadata.options.contains_key("metric")
        || main_plugin["ipam"]["routes"].as_array().is_some_and(|routes| routes.iter().any(is_explicit))
}

fn is_in_lan(network: &NetworkConfig, default_routes: &[IpNet]) -> bool {
    let conf = network.driver_conf();
    match network.main_plugin().kind() {
        PluginKind::Macvlan | PluginKind::Ipvlan | PluginKind::HostDevice => true,
        // A bridge without any router only connects containers.
        PluginKind::Bridge => !conf.is_gateway() && !conf.is_internal() && !default_routes.is_empty(),
        _ => network.main_plugin().name == "vlan",
    }
}

fn read_routes(saved: &SavedResult) -> impl Iterator<Item = IpNet> {
    let routes = saved.result.as_ref().and_then(|result| result.get("routes")?.as_array());
    routes.into_iter().flatten().filter_map(|route| route["dst"].as_str()?.parse().ok())
}

/// Returns the published ports, once for each family of `addresses` in which they are open.
fn read_ports(saved: &SavedResult, network: &NetworkConfig, addresses: &[IpNet]) -> Vec<Port> {
    let default_address = network.default_host_ip();
    let mut ports = Vec::new();
    for mapping in saved.published_ports(network) {
        let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let Some(protocol) = protocols.into_iter().find(|protocol| protocol.as_str() == mapping.protocol) else {
            continue;
        };
        let host_address = mapping.host_address(default_address);
        for family in addresses.iter().map(|address| Family::of(address.addr())) {
            // For an IPv6-only container, 0.0.0.0 means all addresses.
            let is_open = |address: IpAddr| Family::of(address) == family || addresses.len() == 1;
            if host_address.is_none_or(is_open) {
                let address = host_address.filter(|address| !address.is_unspecified());
                let host_port = HostPort { family, protocol, number: mapping.host_port, address };
                ports.push(Port { host_port, container_port: mapping.container_port });
            }
        }
    }
    ports
}
