//! Finds the service that a traced name or virtual address stands for.

use std::net::{IpAddr, Ipv4Addr};
use std::slice;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use itertools::Itertools;
use model::{Family, KernelNames, VirtualAddress};
use networks::cluster::agent;
use resolver_client::Directory;

use super::connection::Connection;
use crate::services::{self, Replica, Service};

/// A service with its network.
pub(super) struct TracedService {
    pub(super) network: String,
    pub(super) service: Service,
}

/// The service of a traced virtual address, and whether the client has resolved that address.
pub(super) enum AddressUse {
    /// The client has resolved the address, so the resolver has given it the rules.
    Resolved(TracedService),
    /// The address belongs to this service, but the client has not resolved it.
    Unresolved(TracedService),
}

impl TracedService {
    /// Adds the names of the hosts, if a replica is on another one.
    fn new(network: &str, mut service: Service) -> Self {
        // Without the agent, messages speak of "another host".
        if service.has_remote_replica()
            && let Ok(status) = agent::status()
        {
            services::set_hosts(slice::from_mut(&mut service), network, &status);
        }
        Self { network: network.to_owned(), service }
    }

    fn read(network: &str, name: &str) -> Result<Self, Error> {
        Ok(Self::new(network, Service::read(network, name)?))
    }

    pub(super) fn replica_at(&self, address: IpAddr) -> Option<&Replica> {
        self.service.replicas.iter().find(|replica| replica.addresses.contains(&address))
    }

    /// Returns the replicas that get new connections, each with its address in `family`.
    pub(super) fn used_replicas(&self, family: Family) -> impl Iterator<Item = (&Replica, IpAddr)> {
        let used = self.service.replicas.iter().filter(|replica| replica.gets_connections);
        used.filter_map(move |replica| Some((replica, replica.address(family)?)))
    }

    /// Returns `the service api in the network shop`.
    pub(super) fn describe(&self) -> String {
        format!("the service {} in the network {}", self.service.name, self.network)
    }
}

/// Finds the service whose virtual address is `address`.
pub(super) fn find_by_virtual_address(
    connection: &Connection<'_>,
    address: IpAddr,
) -> Result<Option<AddressUse>, Error> {
    let Some(address) = parse_virtual_address(address) else { return Ok(None) };
    if let Some(client) = connection.isolated_client()
        && let Some(service) = find_resolved(&client.saved_results, address)?
    {
        return Ok(Some(AddressUse::Resolved(service)));
    }

    for network in list_networks(connection) {
        let containers = Directory::unlocked().containers(network)?;
        let mut names = containers.iter().flat_map(|container| &container.names).map(|name| name.to_ascii_lowercase());
        if let Some(name) = names.find(|name| VirtualAddress::of(network, name) == address) {
            return Ok(Some(AddressUse::Unresolved(TracedService::read(network, &name)?)));
        }
    }
    // A service without replicas is known only from the containers that have resolved it.
    Ok(find_resolved(&connection.inventory.saved_results, address)?.map(AddressUse::Unresolved))
}

/// Returns the virtual address of which `address` is the IPv4 or IPv6 form. `None` if it is outside of their ranges.
fn parse_virtual_address(address: IpAddr) -> Option<VirtualAddress> {
    let ipv4 = match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => Ipv4Addr::from_bits(address.to_bits() as u32),
    };
    let candidate = VirtualAddress(ipv4);
    (ipv4.octets()[0] >= 240 && candidate.ip(Family::of(address)) == address).then_some(candidate)
}

/// Finds a virtual address among those that the containers of these attachments have resolved.
fn find_resolved(attachments: &[SavedResult], address: VirtualAddress) -> Result<Option<TracedService>, Error> {
    for saved in attachments {
        let services = Directory::unlocked().read_services(&saved.id.tag().to_string())?;
        if let Some(service) = services.iter().find(|service| service.address == address) {
            return TracedService::read(&saved.id.network, &service.name).map(Some);
        }
    }
    Ok(None)
}

/// Finds a name that has replicas, in the client's networks or else in any network of this host. The name may end in
/// the network's name.
pub(super) fn find_by_name(connection: &Connection<'_>, name: &str) -> Result<Option<TracedService>, Error> {
    for network in list_networks(connection) {
        let service = Service::read(network, &strip_domain(name, network)?)?;
        if !service.replicas.is_empty() {
            return Ok(Some(TracedService::new(network, service)));
        }
    }
    Ok(None)
}

/// Finds the service of the client's networks for whose `name` DNS has returned `address`, a replica's own address.
pub(super) fn find_by_response(
    connection: &Connection<'_>,
    name: &str,
    address: IpAddr,
) -> Result<Option<TracedService>, Error> {
    for saved in connection.client.iter().flat_map(|client| &client.saved_results) {
        let network = &saved.id.network;
        let name = strip_domain(name, network)?;
        let is_meant = |service: &Service| {
            service.name == name && service.replicas.iter().any(|replica| replica.addresses.contains(&address))
        };
        if let Some(service) = services::read_services(network)?.into_iter().find(is_meant) {
            return Ok(Some(TracedService::new(network, service)));
        }
    }
    Ok(None)
}

/// Returns a name in lower case, and without the network's name or DNS domain.
pub(super) fn strip_domain(name: &str, network: &str) -> Result<String, Error> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let domains = [Directory::unlocked().read_domain(network)?, Some(network.to_ascii_lowercase())];
    let short_name = domains.iter().flatten().find_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
    Ok(short_name.unwrap_or(&name).to_owned())
}

/// Lists the networks in which this host has containers, the client's networks first.
fn list_networks<'a>(connection: &Connection<'a>) -> Vec<&'a str> {
    let names = connection.inventory.saved_results.iter().map(|saved| saved.id.network.as_str());
    let is_clients = |name: &str| connection.client.is_some_and(|client| client.networks().any(|own| own.name == name));
    names.sorted_by_key(|name| (!is_clients(name), *name)).dedup().collect()
}
