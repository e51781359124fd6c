//! Describes networks in the JSON formats of `docker network ls` and `docker network inspect`, for cnm's commands of
//! the same names.

use std::net::IpAddr;

use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::container;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::id::{hash, short_id};
use cni_runtime::views::{AddressRange, StaticAddress};
use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use itertools::Itertools;
use model::interface::first_address;
use model::{AttachmentId, Family};
use networks::properties::{DEFAULT_IPAM, driver, has_family, ipam_driver, scope};
use serde_json::{Map, Value, json};

use crate::output::Length;
use crate::template::{LABEL, go_time};

/// Returns a network's scope in Docker's terms. Docker says "swarm" where `cnm ls` says "cluster".
fn docker_scope(network: &NetworkConfig) -> &'static str {
    if scope(network) == "cluster" { "swarm" } else { "local" }
}

pub(crate) fn id(network: &NetworkConfig, length: Length) -> &str {
    if length == Length::Short { short_id(&network.metadata.id) } else { &network.metadata.id }
}

/// Returns a network's fields for `cnm ls --format`: Docker's fields, plus `Subnets` and `Endpoints`.
///
/// `endpoints` is `None` if the user is not root and cannot read them.
pub(crate) fn summary(network: &NetworkConfig, endpoints: Option<usize>, length: Length) -> Value {
    let metadata = &network.metadata;
    json!({
        "ID": id(network, length),
        "Name": network.name,
        "Driver": driver(network),
        "Scope": docker_scope(network),
        "IPv4": has_family(network, Family::V4).to_string(),
        "IPv6": has_family(network, Family::V6).to_string(),
        "Internal": network.driver_conf().is_internal().to_string(),
        "Labels": metadata.labels.iter().map(|(key, value)| format!("{key}={value}")).join(","),
        // The labels again, as a map, in which a template's `{{.Label "KEY"}}` looks up a single label.
        LABEL: metadata.labels,
        "CreatedAt": go_time(&network.created()),
        "Subnets": network.subnets().join(", "),
        "Endpoints": endpoints,
    })
}

/// Returns a network's JSON as in `docker network inspect`, plus its endpoints and CNI configuration.
///
/// `endpoints` is `None` if the user is not root and cannot read the endpoints.
pub(crate) fn details(network: &NetworkConfig, locator: &Locator, endpoints: Option<&[&SavedResult]>) -> Value {
    let metadata = &network.metadata;
    json!({
        "Name": network.name,
        "Id": metadata.id,
        "Created": network.created(),
        "Scope": docker_scope(network),
        "Driver": driver(network),
        "EnableIPv4": has_family(network, Family::V4),
        "EnableIPv6": has_family(network, Family::V6),
        "IPAM": {
            "Driver": ipam_driver(network),
            "Options": metadata.ipam_options,
            "Config": ipam_configs(network),
        },
        "Internal": network.driver_conf().is_internal(),
        "Attachable": true,
        "Ingress": false,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": endpoints.map(containers),
        "Options": metadata.options,
        "Labels": metadata.labels,
        "Endpoints": endpoints.map(|all| endpoints_json(locator, all.iter().copied())),
        "File": network.file,
        "CniVersion": network.version,
        "DisableCheck": network.disable_check,
        "DisableGC": network.disable_gc,
        "Plugins": network.plugins.iter().map(plugin_json).collect::<Vec<_>>(),
    })
}

/// Returns an entry of `Plugins`: the plugin's configuration, under the name by which scripts know the plugin.
fn plugin_json(plugin: &Plugin) -> Value {
    let mut conf = json!(plugin.conf);
    if plugin.listed_name() != plugin.name {
        conf["type"] = plugin.listed_name().into();
    }
    conf
}

/// Formats Docker's `IPRange`, like `10.7.0.128/25` or `10.7.0.20-10.7.0.99`. `None` if containers get addresses from
/// the whole subnet.
///
/// A subnet can have several `host-local` ranges. `lowest` is the first of them, and `highest` the last.
fn ip_range(lowest: &AddressRange<'_>, highest: &AddressRange<'_>) -> Option<String> {
    if lowest.start.is_none() && highest.end.is_none() {
        return None;
    }
    let subnet: IpNet = lowest.subnet.parse().ok()?;
    let first = lowest.start.unwrap_or(subnet.network());
    let last = highest.end.unwrap_or(subnet.broadcast());
    let mut blocks = match (first, last) {
        // The minimum prefix length 0 allows blocks of any size.
        (IpAddr::V4(first), IpAddr::V4(last)) => IpSubnets::V4(Ipv4Subnets::new(first, last, 0)),
        (IpAddr::V6(first), IpAddr::V6(last)) => IpSubnets::V6(Ipv6Subnets::new(first, last, 0)),
        _ => return None,
    };
    match (blocks.next(), blocks.next()) {
        (Some(block), None) => Some(block.to_string()),
        _ => Some(format!("{first}-{last}")),
    }
}

/// Returns the entries of `IPAM.Config`: one for each subnet, even if the subnet has several address ranges.
fn ipam_configs(network: &NetworkConfig) -> Vec<Value> {
    let ranges = network.ranges();
    let mut configs = Vec::new();
    for range in ranges.iter().unique_by(|range| &range.subnet) {
        let last = ranges.iter().rfind(|other| other.subnet == range.subnet);
        configs.push(ipam_config(network, range, last.unwrap_or(range)));
    }
    // The IPAM plugin `static` has addresses instead of ranges. Show the subnet of each address.
    for StaticAddress { address, gateway } in network.static_addresses() {
        let mut config = json!({"Subnet": address.trunc()});
        if let Some(gateway) = gateway {
            config["Gateway"] = json!(gateway);
        }
        configs.push(config);
    }
    configs
}

/// Returns the `IPAM.Config` entry for one subnet, given the first and the last of the subnet's address ranges.
fn ipam_config(network: &NetworkConfig, first_range: &AddressRange<'_>, last_range: &AddressRange<'_>) -> Value {
    let mut config = json!({"Subnet": first_range.subnet});
    let subnet = first_range.subnet.parse::<IpNet>().ok();
    // If the configuration names no gateway, `host-local` uses the subnet's first address. Do not show that default for
    // an overlay, because each host of an overlay has its own gateway.
    let has_default = ipam_driver(network) == DEFAULT_IPAM && scope(network) == "local";
    let default_gateway = if has_default { subnet.and_then(first_address) } else { None };
    if let Some(gateway) = first_range.gateway.or(default_gateway) {
        config["Gateway"] = json!(gateway);
    }
    if let Some(addresses) = ip_range(first_range, last_range) {
        config["IPRange"] = json!(addresses);
    }
    for (name, address) in network.ipam().map(|ipam| ipam.auxiliary_addresses()).unwrap_or_default() {
        if subnet.is_some_and(|subnet| subnet.contains(&address)) {
            config["AuxiliaryAddresses"][name] = json!(address);
        }
    }
    config
}

/// Returns a network's containers, keyed by id. A container with several interfaces is listed with its first interface.
fn containers(endpoints: &[&SavedResult]) -> Value {
    let mut containers = Map::new();
    for endpoint in endpoints {
        let address = |family: Family| {
            endpoint.addresses().into_iter().find(|address| address.contains(':') == family.is_v6()).unwrap_or_default()
        };
        containers.entry(container::engine_id(endpoint).unwrap_or(&endpoint.id.container)).or_insert_with(|| {
            json!({
                "Name": container::name_or_sandbox(endpoint),
                "EndpointID": endpoint_id(endpoint),
                "MacAddress": container::mac(endpoint).unwrap_or_default(),
                "IPv4Address": address(Family::V4),
                "IPv6Address": address(Family::V6),
            })
        });
    }
    Value::Object(containers)
}

/// Returns the value for `EndpointID`.
fn endpoint_id(saved: &SavedResult) -> String {
    let AttachmentId { network, container: container_id, ifname } = &saved.id;
    // cnm's driver for Docker passes Docker's endpoint id as `CNI_CONTAINERID`, so return that id unchanged. To
    // recognise a Docker container, look for its container id in `CNI_ARGS` (`engine_id`). Kubernetes runtimes set the
    // same argument, so their pods are treated alike.
    if container::engine_id(saved).is_some() {
        return container_id.clone();
    }
    hash(&format!("{network} {container_id} {ifname}"))
}

pub(crate) fn endpoints_json<'a>(locator: &Locator, saved_results: impl IntoIterator<Item = &'a SavedResult>) -> Value {
    saved_results.into_iter().map(|saved| endpoint_json(locator, saved)).collect()
}

/// Returns the description of an attachment for `--json`.
pub(crate) fn endpoint_json(locator: &Locator, saved: &SavedResult) -> Value {
    json!({
        "network": saved.id.network,
        "containerID": saved.id.container,
        "ifname": saved.id.ifname,
        "sandbox": saved.netns,
        "addresses": saved.addresses(),
        "alive": match locator.netns_state(saved) {
            NetnsState::Exists => Some(true),
            NetnsState::Deleted => Some(false),
            NetnsState::Unknown => None,
        },
    })
}
