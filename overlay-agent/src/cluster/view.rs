//! Merges the endpoints (container interfaces) of all hosts into the "view", from which the agent writes the kernel's
//! FDB and neighbour entries. A change of one endpoint is applied without merging everything again.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use super::members::Members;
use super::merge::merge;
use super::records::{ChangedEndpoints, Endpoints, Member, changed_endpoints};
use crate::networks::{EndpointChanges, LocalNetwork, RemoteEndpoint, RemoteNetworks, Vni};
use crate::problem::Problem;

/// What has changed in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Changes {
    /// Anything may have changed, so a full update is needed.
    #[default]
    All,
    /// Only these endpoints of other hosts have changed.
    Endpoints(EndpointChanges),
}

/// The endpoints of all hosts, merged by network. `remote` has only the other hosts' endpoints.
#[derive(Default)]
pub(super) struct View {
    pub(super) remote: RemoteNetworks,
    /// The IP addresses of all endpoints in each network. A network is missing while two of its endpoints have the same
    /// address; each change then needs a full merge.
    pub(super) addresses: BTreeMap<Vni, HashSet<IpAddr>>,
    pub(super) problems: BTreeSet<Problem>,
    /// The changes that the main loop has not fetched yet.
    pub(super) changes: Changes,
    /// Whether the view must be rebuilt from the endpoints of all hosts.
    pub(super) is_outdated: bool,
}

impl View {
    /// Merges the endpoints of all hosts.
    pub(super) fn rebuild(&mut self, members: &Members) {
        *self = Self::default();
        let other_hosts: Vec<&Member> = members.others().collect();
        for (&vni, network) in &members.this.networks {
            let merged = merge(vni, network, &members.this, &other_hosts);
            self.remote.insert(vni, merged.remote);
            self.addresses.extend(merged.addresses.map(|addresses| (vni, addresses)));
            self.problems.extend(merged.problems);
        }
    }

    /// Applies another host's changed endpoints to the view, which merges the endpoints of all hosts. If that host is
    /// not in the view, or if two endpoints have the same address, sets `is_outdated` to request a rebuild instead.
    pub(super) fn apply_remote(&mut self, vni: Vni, host: &Member, changed: &ChangedEndpoints, local: &LocalNetwork) {
        let is_applied = self.try_apply_remote(vni, host, changed, local);
        self.is_outdated |= !is_applied;
    }

    /// Does the work of [`View::apply_remote`]. Returns `false` if the view needs a rebuild.
    fn try_apply_remote(&mut self, vni: Vni, host: &Member, changed: &ChangedEndpoints, local: &LocalNetwork) -> bool {
        let Some(remote) = self.remote.get_mut(&vni) else { return false };
        let Some(addresses) = self.addresses.get_mut(&vni) else { return false };
        let Some(vtep) = host.networks.get(&vni).map(|network| network.vtep) else { return false };
        let Some(endpoints) = host.endpoints.get(&vni) else { return false };
        if !remote.vteps.contains(&vtep) {
            return false;
        }

        // `changed` maps each MAC address to the endpoint's previous record, which is `None` for a new endpoint.
        let is_mac_taken = changed.iter().any(|(mac, previous)| {
            local.endpoints.contains_key(mac) || (previous.is_none() && remote.endpoints.contains_key(mac))
        });
        if is_mac_taken || !replace_addresses(changed, endpoints, addresses) {
            return false;
        }

        for mac in changed.keys() {
            let previous = match endpoints.get(mac) {
                Some(record) => {
                    remote.endpoints.insert(*mac, RemoteEndpoint { vtep, endpoint: record.endpoint.clone() })
                }
                None => remote.endpoints.remove(mac),
            };
            if let Changes::Endpoints(changes) = &mut self.changes {
                changes.entry((vni, *mac)).or_insert(previous);
            }
        }
        true
    }

    /// Updates `addresses` after this host's endpoints have changed from `old` to `new`. Marks the view as outdated if
    /// a MAC or IP address is not unique.
    pub(super) fn apply_local(&mut self, vni: Vni, old: &Endpoints, new: &Endpoints) {
        let changed = changed_endpoints(old, new);
        let is_unique = self.remote.get(&vni).zip(self.addresses.get_mut(&vni)).is_some_and(|(remote, addresses)| {
            !changed.keys().any(|mac| remote.endpoints.contains_key(mac)) && replace_addresses(&changed, new, addresses)
        });
        self.is_outdated |= !is_unique;
    }
}

/// Removes the changed endpoints' old IP addresses from `addresses`, and inserts their new ones. Returns `false` if
/// another endpoint already has one of the new addresses.
fn replace_addresses(changed: &ChangedEndpoints, new: &Endpoints, addresses: &mut HashSet<IpAddr>) -> bool {
    for address in changed.values().flatten().flat_map(|record| &record.endpoint.addresses) {
        addresses.remove(address);
    }
    let mut added = changed.keys().filter_map(|mac| new.get(mac)).flat_map(|record| &record.endpoint.addresses);
    added.all(|address| addresses.insert(*address))
}
