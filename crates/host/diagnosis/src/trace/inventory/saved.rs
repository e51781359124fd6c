//! Describes the networks that cnm has a configuration of, and the containers that have a saved CNI result.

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
use networks::properties::{driver, masquerades_ipv4};
use resolver_client::Directory;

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

/// Returns one container for each existing network namespace of the `saved_results`.
pub(super) fn list_containers(runtime: &Runtime, saved_results: &[SavedResult]) -> Vec<KnownContainer> {
    let locator = Locator::default();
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
        add_attachment(&mut containers[index], saved, network.as_ref());
    }
    containers
}

fn add_attachment(container: &mut KnownContainer, saved: &SavedResult, network: Option<&NetworkConfig>) {
    let addresses = Vec::from_iter(saved.ips().filter(|address| !address.is_loopback()));
    container.addresses.extend(&addresses);
    container.saved_results.push(saved.clone());
    let (Some(network), Some(address)) = (network, addresses.first()) else { return };

    // The names and upstream servers only improve explanations, so a failed read leaves them out.
    let dns_file = Directory::unlocked().network_file(&network.name).ok().flatten().unwrap_or_default();
    let aliases = dns_file.local_containers().remove(address).map(|container| container.names).unwrap_or_default();
    let mut known_network = KnownNetwork { dns_servers: dns_file.upstream_servers, ..describe_network(network) };
    // The lists may have changed since the container has started.
    if let Ok(applied) = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref()) {
        for (key, list) in applied.unwrap_or_default().by_key() {
            known_network.options.remove(key);
            known_network.options.extend(list.map(|list| (key.to_owned(), list.to_strings().join(","))));
        }
    }
    container.attachments.push(Attachment { network: Rc::new(known_network), addresses, aliases });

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
