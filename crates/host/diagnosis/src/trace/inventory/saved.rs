//! Describes the networks that cnm has a configuration of, and the containers that have a saved CNI result.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::rc::Rc;

use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use engine_client::owner::Engine;
use networks::properties::{driver, lasting_addresses, masquerades_ipv4};
use resolver_client::{Container, Directory};

use super::inode;
use super::known::{Attachment, KnownContainer, KnownNetwork, PublishedPort};

pub(super) fn describe_network(network: &NetworkConfig) -> KnownNetwork {
    let conf = network.driver_conf();
    let engine = match network.metadata.origin {
        Origin::Docker => Engine::Docker,
        Origin::Podman => Engine::Podman,
        _ if network.is_from_cached_result => Engine::Other,
        Origin::Cnm | Origin::Other => Engine::Cnm,
    };
    KnownNetwork {
        name: network.name.clone(),
        engine,
        driver: driver(network).to_owned(),
        subnets: network.ip_subnets(),
        is_internal: conf.is_internal(),
        has_dns: network.has_plugin(PluginKind::Dnsname),
        isolates_containers: conf.forbids_icc(),
        masquerades: masquerades_ipv4(network),
        // Docker publishes the ports of an overlay's containers itself.
        can_publish_ports: network.accepts_port_mappings() || engine == Engine::Docker && !conf.is_internal(),
        dns_servers: Vec::new(),
        engine_driver: if engine == Engine::Cnm { driver(network).to_owned() } else { String::new() },
        options: network.metadata.options.clone(),
    }
}

/// Corrects an engine's description of a network by the network's file, if cnm has one among `configurations`.
pub(super) fn correct_by_file(mut network: KnownNetwork, configurations: &[NetworkConfig]) -> KnownNetwork {
    let mut files = configurations.iter().map(|file| (file, describe_network(file)));
    let Some((file, described)) = files.find(|(_, described)| described.is_same_as(&network)) else { return network };

    // podman 4 has no key for `--internal`, and calls each bridge without `isGateway` internal.
    let has_routes = file.ipam().is_some_and(|ipam| ipam.has_routes());
    let has_way_out = file.driver_conf().is_gateway() || has_routes;
    if described.is_internal || network.engine == Engine::Podman && network.is_internal && has_way_out {
        network.is_internal = described.is_internal;
        network.masquerades = described.masquerades;
        network.can_publish_ports = described.can_publish_ports;
    }
    network.isolates_containers |= described.isolates_containers;
    // `cnm network update` changes the lists only in the file.
    for key in model::ALLOW_LIST_KEYS {
        network.options.remove(key);
        network.options.extend(described.options.get(key).map(|list| (key.to_owned(), list.clone())));
    }
    network
}

/// Returns one container for each existing network namespace of the `saved_results`.
pub(super) fn list_containers(
    runtime: &Runtime,
    locator: &Locator,
    saved_results: &[SavedResult],
) -> Vec<KnownContainer> {
    let mut running_networks = HashMap::new();
    let mut containers: Vec<KnownContainer> = Vec::new();
    for saved in saved_results {
        let endpoint = locator.locate(saved);
        let (NetnsState::Exists, Some(inode)) = (endpoint.netns_state, inode(&endpoint.netns)) else { continue };
        let network = network_of(runtime, saved).ok();
        let index = containers.iter().position(|container| container.inode == Some(inode)).unwrap_or_else(|| {
            containers.push(KnownContainer {
                name: container::name_or_sandbox(saved),
                id: container::engine_id(saved).unwrap_or(&saved.id.container).to_owned(),
                engine: Engine::of(saved, network.as_ref().map(|network| network.metadata.origin)),
                netns: endpoint.netns,
                inode: Some(inode),
                ..KnownContainer::default()
            });
            containers.len() - 1
        });

        let container = &mut containers[index];
        container.addresses.extend(saved.ips().filter(|address| !address.is_loopback()));
        container.saved_results.push(saved.clone());
        if let Some(network) = network {
            let running = running_networks.entry((&saved.id.network, &saved.config));
            add_attachment(container, saved, &network, running.or_insert_with(|| RunningNetwork::read(&network)));
        }
    }
    containers
}

/// What the containers share that were connected with the same configuration.
struct RunningNetwork {
    network: Rc<KnownNetwork>,
    /// The containers that have DNS names, by their addresses.
    named: BTreeMap<IpAddr, Container>,
}

impl RunningNetwork {
    fn read(network: &NetworkConfig) -> Self {
        // The names and upstream servers only improve explanations, so a failed read leaves them out.
        let dns_file = Directory::unlocked().network_file(&network.name).ok().flatten().unwrap_or_default();
        let named = dns_file.local_containers();
        let mut known = KnownNetwork { dns_servers: dns_file.upstream_servers, ..describe_network(network) };
        // The lists may have changed since the containers have started.
        if let Ok(applied) = netfilter::applied_allow_lists(&network.name, network.primary_bridge_name().as_deref()) {
            for (key, list) in applied.unwrap_or_default().by_key() {
                known.options.remove(key);
                known.options.extend(list.map(|list| (key.to_owned(), list.to_strings().join(","))));
            }
        }
        Self { network: Rc::new(known), named }
    }
}

fn add_attachment(
    container: &mut KnownContainer,
    saved: &SavedResult,
    network: &NetworkConfig,
    running: &RunningNetwork,
) {
    let addresses = Vec::from_iter(saved.ips().filter(|address| !address.is_loopback()));
    let Some(address) = addresses.first() else { return };
    let aliases = running.named.get(address).map(|container| container.names.clone()).unwrap_or_default();
    let lasting_addresses = lasting_addresses(network, saved);
    container.attachments.push(Attachment { network: running.network.clone(), addresses, aliases, lasting_addresses });

    let default_address = network.portmaps().next().and_then(|portmap| portmap.default_host_ip());
    for mapping in saved.port_mappings() {
        let Some(protocol) = PublishedPort::parse_protocol(&mapping.protocol) else { continue };
        let address = mapping.host_ip.and_then(|address| address.parse::<IpAddr>().ok()).or(default_address);
        container.ports.push(PublishedPort {
            host_address: address.filter(|address| !address.is_unspecified()),
            host_port: mapping.host_port,
            container_port: mapping.container_port,
            protocol,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::{Value, json};

    use super::*;

    /// Returns whether the network that podman calls internal is so, if `bridge` has these keys.
    fn stays_internal(subnet: &str, mut bridge: Value) -> bool {
        bridge["type"] = "bridge".into();
        bridge["ipam"]["type"] = "host-local".into();
        bridge["ipam"]["subnet"] = subnet.into();
        let list = json!({"cniVersion": "1.0.0", "name": "shop", "plugins": [bridge]}).to_string();
        let file = NetworkConfig::from_list(list.as_bytes(), Path::new("/shop.conflist")).unwrap();
        let summary = KnownNetwork {
            name: "shop".into(),
            engine: Engine::Podman,
            subnets: vec!["10.22.0.0/24".parse().unwrap()],
            is_internal: true,
            ..KnownNetwork::default()
        };
        correct_by_file(summary, &[file]).is_internal
    }

    #[test]
    fn a_network_whose_file_has_a_way_out_is_not_internal() {
        assert!(!stays_internal("10.22.0.0/24", json!({"isDefaultGateway": true})));
        assert!(!stays_internal("10.22.0.0/24", json!({"ipam": {"routes": [{"dst": "0.0.0.0/0"}]}})));
        assert!(stays_internal("10.22.0.0/24", json!({"isGateway": false})));
        assert!(stays_internal("10.22.0.0/24", json!({"isGateway": true, "internal": true})));
        // The file of another network with the same name.
        assert!(stays_internal("10.23.0.0/24", json!({"isDefaultGateway": true})));
    }
}
