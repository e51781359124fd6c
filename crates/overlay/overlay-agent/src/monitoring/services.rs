//! Counts the replicas of the overlays' services, and logs when a service loses or regains its last ready replica.
//!
//! The cluster forgets the containers of a host that is down. This module remembers them, so that their service does
//! not vanish just when it needs attention.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_protocol::status::{LostReplica, ServiceStatus};
use model::{Readiness, group_by_service};
use system::log;
use tokio::time::Instant;

use crate::cluster::Members;
use crate::host::HostId;
use crate::networks::{EndpointDetails, LocalNetworks, Vni};

/// How long a service stays listed after its last container has ended. The agent cannot tell a crash from a removal.
const LINGER_TIME: Duration = Duration::from_secs(600);

/// The services of this host's overlays, by network and name.
#[derive(Default)]
pub(crate) struct Services(BTreeMap<Vni, BTreeMap<String, Service>>);

#[derive(Default)]
struct Service {
    replicas: Vec<Replica>,
    /// When the last container has ended.
    emptied: Option<Instant>,
    /// Whether the log says that the service has no ready replica.
    is_reported: bool,
}

struct Replica {
    name: String,
    /// The id and the name of the replica's host. `None` for this host.
    host: Option<(HostId, String)>,
    /// `None` if the host is down.
    readiness: Option<Readiness>,
}

/// A container, with the id and the name of its host unless that is this host.
type Container<'a> = (Option<(HostId, &'a str)>, &'a EndpointDetails);

impl Services {
    /// Counts the replicas again.
    pub(crate) fn update(&mut self, members: &Members, local: &LocalNetworks) {
        let running = BTreeSet::from_iter(members.others().map(|host| host.announcement.id));
        let known = members.known.hosts.values().filter(|host| !host.is_removed).map(|host| host.id);
        let down = BTreeSet::from_iter(known.filter(|id| !running.contains(id)));

        self.0.retain(|vni, _| local.contains_key(vni));
        for (vni, network) in local {
            let mut containers: Vec<Container<'_>> = network.endpoints.values().map(|own| (None, own)).collect();
            for host in members.other_machines() {
                let label = Some((host.announcement.id, host.announcement.name.as_str()));
                containers.extend(host.endpoints_in(*vni).map(|(_, endpoint)| (label, endpoint)));
            }
            containers.retain(|(_, endpoint)| !endpoint.is_gateway());

            let services = self.0.entry(*vni).or_default();
            update_replicas(services, &containers, &down);
            for (name, service) in services.iter_mut() {
                service.log_change(&network.definition.name, name);
            }
        }
    }

    /// Returns a network's services, sorted by name.
    pub(crate) fn describe(&self, vni: Vni) -> Vec<ServiceStatus> {
        self.0.get(&vni).into_iter().flatten().map(|(name, service)| service.describe(name)).collect()
    }
}

/// Replaces the replicas of a network's `services` by its `containers`, but keeps those on the hosts that are `down`.
fn update_replicas(services: &mut BTreeMap<String, Service>, containers: &[Container<'_>], down: &BTreeSet<HostId>) {
    for service in services.values_mut() {
        service.replicas.retain(|replica| replica.host.as_ref().is_some_and(|(id, _)| down.contains(id)));
        service.replicas.iter_mut().for_each(|replica| replica.readiness = None);
    }

    let mut current = group_by_service(containers, |(_, endpoint)| (&endpoint.names[0], &endpoint.names[1..]));
    // A shared name that is no alias stays a service when only one replica is left.
    for name in services.keys() {
        if !current.contains_key(name) {
            let has_name =
                |(_, endpoint): &&Container<'_>| endpoint.names.iter().any(|own| own.eq_ignore_ascii_case(name));
            current.insert(name.clone(), containers.iter().filter(has_name).collect());
        }
    }
    for (name, replicas) in current {
        services.entry(name).or_default().replicas.extend(replicas.into_iter().map(|(host, endpoint)| Replica {
            name: endpoint.short_name().to_owned(),
            host: host.map(|(id, name)| (id, name.to_owned())),
            readiness: Some(endpoint.readiness()),
        }));
    }

    for service in services.values_mut() {
        service.emptied = if service.replicas.is_empty() { service.emptied.or(Some(Instant::now())) } else { None };
    }
    services.retain(|_, service| service.emptied.is_none_or(|time| time.elapsed() < LINGER_TIME));
}

impl Service {
    fn describe(&self, name: &str) -> ServiceStatus {
        let lost = self.replicas.iter().filter(|replica| replica.readiness.is_none()).filter_map(|replica| {
            Some(LostReplica { name: replica.name.clone(), host: replica.host.as_ref()?.1.clone() })
        });
        let ready = self.replicas.iter().filter(|replica| replica.readiness == Some(Readiness::Ready)).count();
        ServiceStatus { name: name.to_owned(), ready, known: self.replicas.len(), lost: lost.collect() }
    }

    fn log_change(&mut self, network: &str, name: &str) {
        let ServiceStatus { ready, known, .. } = self.describe(name);
        if ready == 0 && !self.is_reported {
            log::warn(format!("network {network}: service {name} has no ready replica (0 of {known})"));
        } else if ready > 0 && self.is_reported {
            log::info(format!("network {network}: service {name} is ready ({ready} of {known})"));
        }
        self.is_reported = ready == 0;
    }
}
