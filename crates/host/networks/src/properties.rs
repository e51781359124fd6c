//! Derives a network's properties from its CNI configuration, mostly in Docker's terms: the driver, the scope, the IPAM
//! driver and the address families.

use std::net::IpAddr;

use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::views::GatewayMode;
use model::Family;
use serde_json::Value;

/// The name of the interface in a container's network namespace if the user does not specify one.
pub(crate) const DEFAULT_IFNAME: &str = "eth0";

/// The name of Docker's built-in IPAM driver.
pub const DEFAULT_IPAM: &str = "default";

/// Returns Docker's name for the network's driver, or the main plugin's name if Docker has no such driver.
pub fn driver(network: &NetworkConfig) -> &str {
    match network.main_plugin().kind() {
        PluginKind::Overlay => "overlay",
        PluginKind::Null => "null",
        _ => &network.main_plugin().name,
    }
}

/// Whether the network is cnm's Kubernetes pod network in its routed form: `ptp` connects the pods, and the node has
/// routes to the other nodes' pods.
pub fn has_pod_routes(network: &NetworkConfig) -> bool {
    network.name == pod_routes::NETWORK && network.main_plugin().kind() == PluginKind::Ptp
}

/// Returns the network's scope: `cluster` if its main plugin connects several hosts, like `vxlan-overlay` or flannel,
/// and otherwise `local`.
pub fn scope(network: &NetworkConfig) -> &'static str {
    if matches!(network.main_plugin().kind(), PluginKind::Overlay | PluginKind::ForeignMultiHost) {
        "cluster"
    } else {
        "local"
    }
}

/// Whether the network's containers get addresses of this IP family.
///
/// The result is based on the subnets and static addresses in the configuration. If the configuration has neither, the
/// IPAM plugin decides:
///
/// - With `host-local` or without an IPAM plugin, the containers get no addresses.
/// - Any other IPAM plugin, such as `dhcp`, is assumed to assign only IPv4 addresses.
pub fn has_family(network: &NetworkConfig, family: Family) -> bool {
    let mut subnets = network.ip_subnets();
    subnets.extend(network.static_addresses().iter().map(|entry| entry.address));
    if subnets.is_empty() {
        return family == Family::V4 && ipam_driver(network) != DEFAULT_IPAM;
    }
    subnets.iter().any(|subnet| Family::of(subnet.addr()) == family)
}

/// Whether the network asks for masquerading of the IPv4 packets that leave it.
pub fn masquerades_ipv4(network: &NetworkConfig) -> bool {
    let conf = network.driver_conf();
    let is_routed = conf.gateway_mode(Family::V4) == Some(GatewayMode::Routed);
    conf.masquerades() == Ok(true) && !is_routed && !conf.is_internal()
}

/// Returns the network's IPAM driver as Docker would name it: `default` for `host-local` or no IPAM, otherwise the IPAM
/// plugin's name.
pub fn ipam_driver(network: &NetworkConfig) -> &str {
    let Some(ipam) = network.ipam() else { return DEFAULT_IPAM };
    match ipam.kind() {
        Some(PluginKind::HostLocal | PluginKind::HostLocalIpam) => DEFAULT_IPAM,
        _ => ipam.name().unwrap_or(DEFAULT_IPAM),
    }
}

/// Returns the addresses that a container gets again after a restart: it has requested them, or its network remembers
/// them. Docker's driver may have to guess which container starts, so only Docker knows the addresses that are certain.
pub fn lasting_addresses(network: &NetworkConfig, saved: &SavedResult) -> Vec<IpAddr> {
    let in_capability = saved.capabilities.get("ips").and_then(Value::as_array).into_iter().flatten();
    let in_args = saved.args.iter().filter(|(key, _)| key == "IP").flat_map(|(_, list)| list.split(','));
    let texts = in_capability.filter_map(Value::as_str).chain(in_args);
    match network.metadata.origin {
        Origin::Docker => Vec::new(),
        Origin::Cnm | Origin::Podman if ipam_driver(network) == DEFAULT_IPAM => saved.ips().collect(),
        _ => texts.filter_map(|text| text.split('/').next()?.parse().ok()).collect(),
    }
}

/// Returns the name of the host interface through which a network's packets are routed, which is normally the network's
/// bridge. `None` if the host does not route the packets.
///
/// A `ptp` network has one host interface per container, so the result is then their common name prefix, `veth`.
pub fn forwarding_device(network: &NetworkConfig) -> Option<String> {
    if network.main_plugin().kind() == PluginKind::Ptp {
        return Some("veth".into());
    }
    let conf = network.driver_conf();
    if conf.is_gateway() && !conf.is_internal() { network.primary_bridge_name() } else { None }
}
