//! Finds the ways by which a drained container still gets new connections.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::port_mapping::PortMapping;
use cni_runtime::runtime::Runtime;
use engine_client::owner::DOCKERS_PORTS;
use linux::Linux;
use model::{DOCKER_GATEWAY_BRIDGE, Kernel, LinkName, Netns, aliases};
use networks::cluster::agent;
use networks::ingress::has_ingress;
use resolver_client::{Container, Directory};
use system::message::short_list;

const MAX_LISTED: usize = 5;

/// Returns a warning for each such way. `name` is the container's name, and `attachments` are all of its attachments.
pub fn list_remaining_traffic(
    runtime: &Runtime,
    name: &str,
    attachments: &[&SavedResult],
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    let mut local_ports = BTreeSet::new();
    let mut is_replica = false;
    for saved in attachments {
        let network = NetworkConfig::from_saved(&saved.config, &runtime.config_dir)?;
        let (ingress_ports, ports) = list_ports(saved, &network);
        local_ports.extend(ports.iter().map(describe_port));

        let containers = Directory::unlocked().containers(&network.name)?;
        let own = containers.iter().find(|container| saved.ips().any(|ip| container.addresses.contains(&ip)));
        let mut unrelieved = Vec::new();
        is_replica |= !ingress_ports.is_empty();
        if let Some(own) = own {
            let shares_name =
                |other: &Container| other != own && other.names.iter().any(|name| own.names.contains(name));
            is_replica |= !aliases(&own.id, &own.names).is_empty() || containers.iter().any(shares_name);
            unrelieved.extend(aliases_without_better_replica(own, containers.iter()));
            warnings.extend(warn_of_local_preference(name, own, &containers, &network));
        } else if ingress_ports.is_empty() {
            warnings.push(format!(
                "{name} still gets connections in {}, because cnm has no DNS name for it there; take its address out \
                 of its clients' configuration",
                network.name
            ));
        }
        unrelieved.extend(ports_without_better_replica(saved, &ingress_ports)?);
        if !unrelieved.is_empty() {
            warnings.push(format!(
                "{name} still gets connections for {} in {}, because no other replica is ready; start one before you \
                 stop {name}",
                short_list(&unrelieved, MAX_LISTED),
                network.name
            ));
        }
    }

    if !local_ports.is_empty() {
        warnings.push(format!(
            "{name} still gets connections at its published port {}, which only this container has; publish the port \
             on a proxy, or in an overlay with the option ingress",
            short_list(&local_ports, MAX_LISTED)
        ));
    }
    let foreign_addresses = list_foreign_addresses(attachments)?;
    if !foreign_addresses.is_empty() {
        warnings.push(format!(
            "{name} still gets connections at {}, which is in none of cnm's networks; disconnect it from that network",
            short_list(&foreign_addresses, MAX_LISTED)
        ));
    }
    if warnings.is_empty() && !is_replica {
        warnings.push(format!(
            "{name} still gets connections, because it shares no name with another container; give it and its \
             successor the same alias"
        ));
    }
    Ok(warnings)
}

/// Returns an attachment's ingress ports, and its other published ports.
fn list_ports(saved: &SavedResult, network: &NetworkConfig) -> (Vec<PortMapping>, Vec<PortMapping>) {
    // Docker publishes each port, even if the network has no `portmap`.
    let ports =
        if network.metadata.origin == Origin::Docker { saved.port_mappings() } else { saved.published_ports(network) };
    let is_ingress = |port: &PortMapping| {
        let address = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        has_ingress(network) && address.is_none_or(|address| address.is_unspecified())
    };
    let (ingress_ports, mut others): (Vec<_>, Vec<_>) = ports.into_iter().partition(is_ingress);
    others.extend(saved.capabilities.get(DOCKERS_PORTS).map(PortMapping::parse_list).unwrap_or_default());
    (ingress_ports, others)
}

fn describe_port(port: &PortMapping) -> String {
    format!("{}/{}", port.host_port, port.protocol)
}

/// Returns the aliases of `own` that none of the `others` has with a better readiness.
fn aliases_without_better_replica<'a>(own: &Container, others: impl Iterator<Item = &'a Container>) -> Vec<String> {
    let better = Vec::from_iter(others.filter(|other| other.readiness < own.readiness));
    let has_better_replica =
        |alias: &String| better.iter().flat_map(|other| &other.names).any(|name| name.eq_ignore_ascii_case(alias));
    aliases(&own.id, &own.names).iter().filter(|alias| !has_better_replica(alias)).cloned().collect()
}

/// Warns of the aliases whose better replicas are all on other hosts, if a client has the option `preferLocal`.
fn warn_of_local_preference(
    name: &str,
    own: &Container,
    containers: &[Container],
    network: &NetworkConfig,
) -> Option<String> {
    if containers.iter().all(|other| other == own || !other.prefers_local) {
        return None;
    }
    let without_any = aliases_without_better_replica(own, containers.iter());
    let mut aliases = aliases_without_better_replica(own, containers.iter().filter(|other| other.is_local));
    aliases.retain(|alias| !without_any.contains(alias));
    if aliases.is_empty() {
        return None;
    }
    Some(format!(
        "{name} still gets this host's connections for {} in {}, because of the option preferLocal; start another \
         replica on this host before you stop {name}",
        short_list(&aliases, MAX_LISTED),
        network.name
    ))
}

/// Returns those ingress `ports` of an attachment that no container with a better readiness serves.
fn ports_without_better_replica(saved: &SavedResult, ports: &[PortMapping]) -> Result<Vec<String>, Error> {
    if ports.is_empty() || !agent::is_set_up() {
        return Ok(Vec::new());
    }
    let status = agent::status()?;
    let networks = status.networks.iter().filter(|network| network.definition.name == saved.id.network);
    let endpoints = Vec::from_iter(networks.flat_map(|network| &network.endpoints).map(|located| &located.endpoint));
    let own = endpoints.iter().find(|endpoint| saved.ips().any(|ip| endpoint.addresses.contains(&ip)));
    let Some(own) = own else { return Ok(Vec::new()) };

    let better = endpoints.iter().filter(|other| other.readiness() < own.readiness());
    let served = BTreeSet::from_iter(better.flat_map(|other| &other.ports).map(|port| (port.port, port.protocol)));
    let is_unserved = |port: &&PortMapping| {
        let mut own_ports = own.ports.iter().filter(|own| own.port == port.host_port);
        own_ports.any(|own| !served.contains(&(own.port, own.protocol)))
    };
    Ok(ports.iter().filter(is_unserved).map(|port| format!("the port {}", describe_port(port))).collect())
}

/// Returns the container's addresses in the networks of other drivers, such as Docker's own bridges.
fn list_foreign_addresses(attachments: &[&SavedResult]) -> Result<Vec<IpAddr>, Error> {
    let Some(first) = attachments.first() else { return Ok(Vec::new()) };
    let path = Locator::default().path(first);
    let read = |kernel: &mut Linux| {
        // Only published ports lead into Docker's gateway network.
        let gateways = match kernel.link(Netns::Host, &LinkName::Name(DOCKER_GATEWAY_BRIDGE.into()))? {
            Some(bridge) => kernel.addresses(Netns::Host, bridge.index)?,
            None => Vec::new(),
        };
        let addresses = kernel.all_addresses(Netns::Sandbox)?;
        let is_cnms = |ip: IpAddr| attachments.iter().any(|saved| saved.ips().any(|own| own == ip));

        let mut foreign = Vec::new();
        for link in kernel.links(Netns::Sandbox, model::ALL_LINKS)? {
            let ips =
                Vec::from_iter(addresses.iter().filter(|(index, _)| *index == link.index).map(|(_, net)| net.addr()));
            let is_known = |ip: &IpAddr| is_cnms(*ip) || gateways.iter().any(|gateway| gateway.contains(ip));
            // A link without a peer or parent outside of the container is the container's own, like a VPN's tunnel.
            if link.parent_netns.is_some() && !ips.iter().any(is_known) {
                foreign.extend(ips.first());
            }
        }
        Ok(foreign)
    };
    Ok(Linux::read_netns(&path, read)?.unwrap_or_default())
}
