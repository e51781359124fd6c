//! Computes the firewall ruleset that enforces the cluster's NetworkPolicies on this node, and updates it after
//! changes.
//!
//! - A *filter* lists what the policies allow for a local pod in one direction, ingress or egress.
//!
//! A group's *members* are pairs of an address and a port. The port is 0, except in the group for a named port like
//! `http`, where it is the number that the pod gives to that name.
//!
//! When a pod starts on another node, only members change, and the filters stay the same.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::sync::Arc;

use kube_core::SelectorExt;
use model::pod_policy::{Changes, Condition, Direction, Filter, Member, Ruleset};

use crate::cluster::Cluster;
use crate::group::{Group, PodSelector};
use crate::pod::{Labels, Pod};
use crate::policy::Policy;

/// Keeps the ruleset of one [`Cluster`] up to date.
#[derive(Debug, Default)]
pub struct Translator {
    ruleset: Ruleset,
    /// The group of each address set in `ruleset.members`.
    groups: BTreeMap<Condition, Group>,
}

impl Translator {
    /// Computes this node's complete ruleset from the NetworkPolicies, pods and namespaces in `cluster`.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        let mut translator = Self::default();
        translator.update_filters(cluster);
        translator
    }

    /// Returns the firewall ruleset, as `new` or the last `update` has computed it.
    #[must_use]
    pub const fn ruleset(&self) -> &Ruleset {
        &self.ruleset
    }

    /// Updates the ruleset, and returns how it has changed. The new ruleset is the same as [`Translator::new`] would
    /// compute, but this method examines only what has changed in `cluster` since the previous call.
    pub fn update(&mut self, cluster: &mut Cluster) -> Changes {
        let mut changes = Changes::default();
        for address in take(&mut cluster.changed_addresses) {
            self.update_address(&AddressInfo::new(cluster, address), &mut changes);
        }
        if take(&mut cluster.needs_new_filters) {
            let previous = take(&mut self.ruleset.filters);
            self.update_filters(cluster);
            changes.have_filters_changed = previous != self.ruleset.filters;
        }
        changes
    }

    /// Adds one address to the groups to which it belongs, and removes it from all other groups. Records each addition
    /// and removal in `changes`.
    fn update_address(&mut self, info: &AddressInfo<'_>, changes: &mut Changes) {
        let all_ports = (info.address, 0)..=(info.address, u16::MAX);
        // Both maps are sorted and have the same keys, so `zip` pairs each group with its members.
        for (group, (condition, members)) in self.groups.values().zip(&mut self.ruleset.members) {
            let wanted = info.members_in(group);
            let outdated = members.range(all_ports.clone()).filter(|member| !wanted.contains(member));
            for member in Vec::from_iter(outdated.copied()) {
                members.remove(&member);
                changes.removed.push((condition.clone(), member));
            }
            for member in wanted {
                if members.insert(member) {
                    changes.added.push((condition.clone(), member));
                }
            }
        }
    }

    /// Rebuilds `ruleset.filters`. The caller must clear that map first.
    ///
    /// Also adds the address sets that the new filters need to `ruleset.members`, and deletes the unused sets.
    fn update_filters(&mut self, cluster: &Cluster) {
        self.groups.clear();
        // Pods that are selected by the same policies share a filter. The key of `shared` is the direction and the
        // policies' names. The value is these policies and the pods' host-side interface names.
        let mut shared: BTreeMap<_, (Vec<&Policy>, BTreeSet<String>)> = BTreeMap::new();
        for (link, sandbox) in &cluster.sandboxes {
            let Some(namespace) = cluster.namespaces.get(&sandbox.pod.name.namespace) else { continue };
            let pod = cluster.find_pod(&sandbox.pod);
            for direction in Direction::BOTH {
                let mut policies = Vec::from_iter(namespace.policies.values());
                policies.retain(|policy| policy.permits.contains_key(&direction));
                // If the API has not reported the pod, its labels are unknown, and any of these policies might select
                // it. To be safe, give the pod a filter that allows nothing.
                let denies_all = pod.is_none() && !policies.is_empty();
                policies.retain(|policy| pod.is_some_and(|pod| policy.selected_pods.pod_labels.matches(&pod.labels)));
                if denies_all || !policies.is_empty() {
                    let policy_names = Vec::from_iter(policies.iter().map(|policy| policy.full_name.clone()));
                    let (_, links) = shared.entry((direction, policy_names)).or_insert((policies, BTreeSet::new()));
                    links.insert(link.clone());
                }
            }
        }

        for ((direction, policy_names), (policies, links)) in shared {
            let mut permits = Vec::new();
            for policy in policies {
                permits.extend_from_slice(&policy.permits[&direction]);
                self.groups.extend(policy.groups.clone());
            }
            self.ruleset.filters.insert(Arc::new(Filter { direction, policies: policy_names, permits }), links);
        }

        self.ruleset.members.retain(|condition, _| self.groups.contains_key(condition));
        for (condition, group) in &self.groups {
            self.ruleset.members.entry(condition.clone()).or_insert_with(|| find_members(cluster, group));
        }
    }
}

/// Searches the cluster for all addresses that belong to `group`.
fn find_members(cluster: &Cluster, group: &Group) -> BTreeSet<Member> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    match group {
        Group::Gateways(_) => addresses.extend(cluster.gateways.keys()),
        Group::Pods(selector) | Group::NamedPort(selector, _) => {
            // A new pod on this node has its addresses before the API lists them. So treat the address of every local
            // pod as a candidate. `members_in` below discards the candidates that the selector does not match.
            addresses.extend(cluster.local_addresses.keys());
            for (name, namespace) in &cluster.namespaces {
                if selector.matches_namespace(name, namespace.labels.as_ref()) {
                    let pods = namespace.pods.values().filter(|pod| selector.pod_labels.matches(&pod.labels));
                    addresses.extend(pods.flat_map(|pod| pod.all_addresses()));
                }
            }
        }
    }
    addresses.into_iter().flat_map(|address| AddressInfo::new(cluster, address).members_in(group)).collect()
}

/// An IP address and what is known about its pod or node. This is enough to decide to which groups the address belongs.
struct AddressInfo<'a> {
    address: IpAddr,
    pod: Option<&'a Pod>,
    namespace_labels: Option<&'a Labels>,
    /// The IP addresses that a node's kubelet reports, if `address` is that node's gateway address. Otherwise empty.
    node_addresses: &'a [IpAddr],
}

impl<'a> AddressInfo<'a> {
    fn new(cluster: &'a Cluster, address: IpAddr) -> Self {
        let pod = cluster.holder(address);
        let namespace_labels = pod.and_then(|pod| cluster.namespaces.get(&pod.id.name.namespace)?.labels.as_ref());
        let node_addresses = cluster.gateways.get(&address).map(Vec::as_slice).unwrap_or_default();
        Self { address, pod, namespace_labels, node_addresses }
    }

    /// Returns the entries that this address contributes to the set `group`, as pairs of address and port.
    fn members_in(&self, group: &Group) -> Vec<Member> {
        let is_member = match group {
            Group::Pods(selector) => self.selected_pod(selector).is_some(),
            Group::Gateways(ranges) => {
                let is_in_ranges = |address| ranges.iter().any(|(first, last)| first <= address && address <= last);
                self.node_addresses.iter().any(is_in_ranges)
            }
            Group::NamedPort(selector, wanted) => {
                let ports = self.selected_pod(selector).into_iter().flat_map(|pod| &pod.named_ports);
                return ports.filter(|(name, _)| name == wanted).map(|(_, port)| (self.address, *port)).collect();
            }
        };
        if is_member { vec![(self.address, 0)] } else { Vec::new() }
    }

    /// Returns the pod that has this address, if `selector` matches that pod.
    fn selected_pod(&self, selector: &PodSelector) -> Option<&'a Pod> {
        self.pod.filter(|pod| {
            selector.matches_namespace(&pod.id.name.namespace, self.namespace_labels)
                && selector.pod_labels.matches(&pod.labels)
        })
    }
}
