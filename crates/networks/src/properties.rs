//! What Docker's terms say about a network: its driver, scope and address families.

use libcni::configuration::NetworkConfig;
use libcni::plugin_kind::PluginKind;
use model::Family;

/// The name of the interface in a sandbox if the user names none.
pub(crate) const DEFAULT_IFNAME: &str = "eth0";

/// Docker's name of its own IPAM driver.
pub const DEFAULT_IPAM: &str = "default";

/// Docker's name of the network's driver. For plugins that Docker does not have, the name of the first plugin.
pub fn driver(network: &NetworkConfig) -> &str {
    match network.main_plugin().kind() {
        PluginKind::Overlay => "overlay",
        PluginKind::Null => "null",
        _ => &network.main_plugin().name,
    }
}

/// Whether it is the routed pod network of a Kubernetes node.
pub(crate) fn has_pod_routes(network: &NetworkConfig) -> bool {
    network.name == pod_routes::NETWORK && network.main_plugin().kind() == PluginKind::Ptp
}

/// `cluster` if the network connects several hosts, otherwise `local`.
pub fn scope(network: &NetworkConfig) -> &'static str {
    if matches!(network.main_plugin().kind(), PluginKind::Overlay | PluginKind::ForeignMultiHost) {
        "cluster"
    } else {
        "local"
    }
}

/// Whether the network is not connected to others.
pub fn is_internal(network: &NetworkConfig) -> bool {
    network.driver_conf().is_internal()
}

/// Whether containers get addresses of a family. If the configuration of an IPAM plugin names no addresses, as with
/// DHCP, they count as IPv4.
pub fn has_family(network: &NetworkConfig, family: Family) -> bool {
    let mut subnets = network.ip_subnets();
    subnets.extend(network.static_addresses().iter().map(|entry| entry.address));
    if subnets.is_empty() {
        return family == Family::V4 && ipam_driver(network) != DEFAULT_IPAM;
    }
    subnets.iter().any(|subnet| Family::of(subnet.addr()) == family)
}

/// Docker's name of the network's IPAM driver. For plugins that Docker does not have, the name of the plugin.
pub fn ipam_driver(network: &NetworkConfig) -> &str {
    let Some(ipam) = network.ipam() else { return DEFAULT_IPAM };
    match ipam.kind() {
        Some(PluginKind::HostLocal | PluginKind::HostLocalIpam) => DEFAULT_IPAM,
        _ => ipam.name().unwrap_or(DEFAULT_IPAM),
    }
}
