//! Merges the endpoints of all hosts into the [`View`].
//!
//! A change of a few endpoints is normally applied to the view directly. If the change causes a conflict, such as two
//! endpoints with the same address, the view is marked as outdated instead. It is then rebuilt from the endpoints of
//! all hosts.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use super::announcements::{ChangedEndpoints, Endpoints, Member, changed_endpoints};
use super::members::Members;
use super::merge::merge;
use crate::networks::{EndpointChanges, LocalNetwork, RemoteEndpoint, RemoteNetworks, Vni};
use crate::problem::Problem;

/// What has changed in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Changes {
    /// Anything may have changed, so the kernel entries and DNS names of all remote containers must be updated.
    #[default]
    All,
    /// Only these endpoints on other hosts have changed.
    Endpoints(EndpointChanges),
}

/// The endpoints that the hosts advertise, merged for each network of this host. The agent writes the kernel's FDB and
/// neighbour entries from it.
#[derive(Default)]
pub(super) struct View {
    /// The endpoints on the other hosts, by network.
    pub(super) remote: RemoteNetworks,
    /// The IP addresses of the local and remote endpoints in each network, for detecting duplicates.
    ///
    /// While two endpoints of a network have the same MAC or IP address, that network has no entry here. Every change
    /// in that network then causes a [`View::rebuild`].
    pub(super) addresses: BTreeMap<Vni, HashSet<IpAddr>>,
    /// The problems that [`View::rebuild`] has found while merging the hosts' endpoints.
    pub(super) problems: BTreeSet<Problem>,
    /// The changes in the cluster that the agent's main loop has not handled yet.
    pub(super) changes: Changes,
    /// Whether a change could not be applied incrementally, so that [`View::rebuild`] must be called.
    pub(super) is_outdated: bool,
}

impl View {
    /// Discards the view's content, and computes it again from the endpoints that all hosts advertise.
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

    /// Updates the view after some endpoints of another host have changed in the network `vni`.
    ///
    /// That is not possible if the view does not list `host` in that network yet, or if two endpoints of the network
    /// have the same MAC or IP address. The function then sets `is_outdated` to request a rebuild.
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

        let is_mac_taken = changed.iter().any(|(mac, previous)| {
            local.endpoints.contains_key(mac) || (previous.is_none() && remote.endpoints.contains_key(mac))
        });
        if is_mac_taken || !replace_addresses(changed, endpoints, addresses) {
            return false;
        }

        for mac in changed.keys() {
            let previous = match endpoints.get(mac) {
                Some(announcement) => {
                    remote.endpoints.insert(*mac, RemoteEndpoint { vtep, endpoint: announcement.endpoint.clone() })
                }
                None => remote.endpoints.remove(mac),
            };
            // Save the endpoint's previous state for the main loop. If the endpoint changes again before the main
            // loop fetches `changes`, keep the first saved state, because it is the last one that the loop has seen.
            if let Changes::Endpoints(changes) = &mut self.changes {
                changes.entry((vni, *mac)).or_insert(previous);
            }
        }
        true
    }

    /// Updates the set of IP addresses in use after this host's endpoints in a network have changed from `old` to
    /// `new`.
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
    for address in changed.values().flatten().flat_map(|announcement| &announcement.endpoint.addresses) {
        addresses.remove(address);
    }
    let mut added =
        changed.keys().filter_map(|mac| new.get(mac)).flat_map(|announcement| &announcement.endpoint.addresses);
    added.all(|address| addresses.insert(*address))
}
