//! Lists a network's services with their replicas, for `cnm overlay`, `cnm graph` and `cnm trace`.
//!
//! The source is the files of DNS names, from which the resolver also chooses the replicas that get connections.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;

use agent_protocol::status::{LostReplica, Status};
use cni_protocol::Error;
use model::{Family, Readiness, VirtualAddress, group_by_service};
use resolver_client::{Container, Directory};
use serde::{Serialize, Serializer};

/// A name in a network, with the containers that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    /// The name that the replicas share, in lower case.
    pub name: String,
    /// The virtual address, in each address family that a replica has.
    pub virtual_addresses: Vec<IpAddr>,
    /// The replicas, sorted by name.
    pub replicas: Vec<Replica>,
    /// The replicas on hosts that are down. They are not among `replicas`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<LostReplica>,
}

/// A container of a [`Service`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// The container's own name.
    pub name: String,
    /// The name of the container's host. `None` unless `overlay-agent` has reported it.
    pub host: Option<String>,
    /// Whether the container is on this host.
    #[serde(rename = "local")]
    pub is_local: bool,
    /// The container's addresses in the network.
    pub addresses: Vec<IpAddr>,
    /// Whether the container is ready, or why it is not.
    #[serde(serialize_with = "serialize_readiness")]
    pub readiness: Readiness,
    /// Whether the container gets new connections, because no other replica has a better readiness.
    pub gets_connections: bool,
}

fn serialize_readiness<S: Serializer>(readiness: &Readiness, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(readiness.name())
}

impl Service {
    /// Describes the service `name` of `network`. `containers` are all containers that have the name.
    #[must_use]
    pub fn new(network: &str, name: &str, containers: &[&Container]) -> Self {
        let best = containers.iter().map(|container| container.readiness).min();
        let mut replicas = Vec::from_iter(containers.iter().map(|container| Replica {
            name: container.names.first().unwrap_or(&container.id).clone(),
            host: None,
            is_local: container.is_local,
            addresses: container.addresses.clone(),
            readiness: container.readiness,
            gets_connections: Some(container.readiness) == best,
        }));
        replicas.sort_by(|one, other| (&one.name, &one.addresses).cmp(&(&other.name, &other.addresses)));

        let is_used = |family: &Family| replicas.iter().any(|replica| replica.address(*family).is_some());
        let address = VirtualAddress::of(network, name);
        let virtual_addresses = Family::BOTH.into_iter().filter(is_used).map(|family| address.ip(family)).collect();
        Self { name: name.to_owned(), virtual_addresses, replicas, lost: Vec::new() }
    }

    /// Reads the service `name`, which may be any DNS name, and may have no replicas.
    pub(crate) fn read(network: &str, name: &str) -> Result<Self, Error> {
        let containers = Directory::unlocked().containers(network)?;
        let has_name = |container: &&Container| container.names.iter().any(|own| own.eq_ignore_ascii_case(name));
        Ok(Self::new(network, name, &Vec::from_iter(containers.iter().filter(has_name))))
    }

    /// Counts the replicas that are ready.
    #[must_use]
    pub fn count_ready(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.readiness == Readiness::Ready).count()
    }

    /// Counts all replicas, including those on hosts that are down.
    #[must_use]
    pub const fn count_known(&self) -> usize {
        self.replicas.len() + self.lost.len()
    }

    /// Whether a replica is on another host.
    #[must_use]
    pub fn has_remote_replica(&self) -> bool {
        self.replicas.iter().any(|replica| !replica.is_local)
    }
}

impl Replica {
    pub(crate) fn address(&self, family: Family) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| Family::of(*address) == family)
    }

    /// Returns the replica's host for a message. `None` for this host, if its name is unknown.
    #[must_use]
    pub fn host_name(&self) -> Option<&str> {
        if self.is_local { self.host.as_deref() } else { Some(self.host.as_deref().unwrap_or("another host")) }
    }

    /// Says why the replica is not ready, and whether it gets connections nevertheless. `None` if it is ready.
    #[must_use]
    pub fn describe_unreadiness(&self) -> Option<String> {
        match self.readiness {
            Readiness::Ready => None,
            readiness if self.gets_connections => Some(format!("{readiness} but still used")),
            readiness => Some(readiness.to_string()),
        }
    }
}

/// Formats the replica like `web-1 (host2, starting)`.
impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unreadiness = self.describe_unreadiness();
        let remarks = Vec::from_iter(self.host_name().into_iter().chain(unreadiness.as_deref()));
        if remarks.is_empty() { f.write_str(&self.name) } else { write!(f, "{} ({})", self.name, remarks.join(", ")) }
    }
}

/// Reads the services of a network: its aliases, and the other names that several containers share.
///
/// # Errors
/// If the files of DNS names cannot be read.
pub fn read_services(network: &str) -> Result<Vec<Service>, Error> {
    Ok(find_services(network, &Directory::unlocked().containers(network)?))
}

/// Returns the services of a network's `containers`, sorted by name.
#[must_use]
pub fn find_services(network: &str, containers: &[Container]) -> Vec<Service> {
    let by_name = group_by_service(containers, |container| (&container.id, &container.names));
    by_name.iter().map(|(name, replicas)| Service::new(network, name, replicas)).collect()
}

/// Adds what only `overlay-agent` remembers of a network's services: the replicas on hosts that are down, and the
/// services that have just lost their last container.
pub fn add_lost_replicas(services: &mut Vec<Service>, network: &str, status: &Status) {
    let overlays = status.networks.iter().filter(|overlay| overlay.definition.name == network);
    for remembered in overlays.flat_map(|overlay| &overlay.services) {
        let lost = remembered.lost.clone();
        match services.iter_mut().find(|service| service.name == remembered.name) {
            Some(service) => service.lost = lost,
            None if remembered.known == lost.len() => {
                services.push(Service { lost, ..Service::new(network, &remembered.name, &[]) });
            }
            None => {}
        }
    }
    services.sort_by(|one, other| one.name.cmp(&other.name));
}

/// Sets the hosts of the replicas in `network` from the `status` of `overlay-agent`.
pub fn set_hosts(services: &mut [Service], network: &str, status: &Status) {
    let Some(overlay) = status.networks.iter().find(|overlay| overlay.definition.name == network) else { return };
    let mut hosts = HashMap::new();
    for entry in &overlay.endpoints {
        hosts.extend(entry.endpoint.addresses.iter().map(|address| (address, &entry.host)));
    }
    for replica in services.iter_mut().flat_map(|service| &mut service.replicas) {
        let reported = replica.addresses.iter().find_map(|address| hosts.get(address).copied());
        replica.host = if replica.is_local { status.name.clone() } else { reported.cloned() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(lines: &[&str]) -> Vec<String> {
        let containers = Vec::from_iter(lines.iter().map(|line| Container::parse(line)));
        let describe = |service: &Service| {
            format!("{}: {}", service.name, Vec::from_iter(service.replicas.iter().map(Replica::to_string)).join(", "))
        };
        find_services("shop", &containers).iter().map(describe).collect()
    }

    #[test]
    fn aliases_and_shared_names_are_services_but_own_names_and_domains_are_not() {
        let services = describe(&[
            "c1 10.1.0.2  a,API,c1,a.dns.podman,API.dns.podman,hash",
            "c2 10.1.0.3  api,c2,api.dns.podman,hash",
            "c3 10.1.0.4  db,sql,c3,db.dns.podman,sql.dns.podman,hash",
            "c4 10.1.0.5  web,c4,web.dns.podman,hash",
            "@192.0.2.2/c5 10.1.2.2  web,c5,web.dns.podman",
        ]);
        assert_eq!(services, ["api: a, api", "sql: db", "web: web, web (another host)"]);
    }

    #[test]
    fn a_replica_that_is_not_ready_is_used_only_if_none_is_better() {
        let services = describe(&[
            "c1!drained 10.1.0.2  a,api,www,c1,hash",
            "c2!drained!unhealthy 10.1.0.3  b,api,c2,hash",
            "c3 10.1.0.4  c,www,c3,hash",
        ]);
        assert_eq!(services, ["api: a (drained but still used), b (unhealthy)", "www: a (drained), c"]);
    }
}
