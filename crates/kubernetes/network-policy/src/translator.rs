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
use model::pod_policy::{Changes, Condition, Direction, Filter, Index, Member, Permit, Ruleset, UnionParts};

use crate::cluster::Cluster;
use crate::group::{Group, PodSelector};
use crate::index::{self, Draft};
use crate::pod::{Labels, Pod, PortName};
use crate::policy::Policy;
use crate::ranges;

/// Keeps the ruleset of one [`Cluster`] up to date.
#[derive(Debug, Default)]
pub struct Translator {
    ruleset: Ruleset,
    /// The group of each address set in `ruleset.members`, except for the unions.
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

    /// Adds one address to the groups and unions to which it belongs, and removes it from all others. Records each
    /// addition and removal in `changes`.
    fn update_address(&mut self, info: &AddressInfo<'_>, changes: &mut Changes) {
        let mut sets = self.ruleset.members.iter_mut();
        let mut memberships = Vec::new();
        // Both maps are sorted, and have the same keys up to the unions, which come last. So `zip` pairs each group
        // with its members.
        for (group, (condition, members)) in self.groups.values().zip(&mut sets) {
            let wanted = info.members_in(group);
            replace_members(condition, members, info.address, &wanted, changes);
            memberships.extend(wanted.into_iter().map(|member| (condition, member)));
        }

        for (condition, members) in sets {
            let Condition::Union(parts) = condition else { continue };
            let included = memberships.iter().filter(|(part, member)| is_in_union(parts, part, *member));
            let wanted = Vec::from_iter(included.map(|(_, member)| *member));
            replace_members(condition, members, info.address, &wanted, changes);
        }
    }

    /// Rebuilds `ruleset.filters`. The caller must clear that map first.
    ///
    /// Also adds the address sets that the new filters need to `ruleset.members`, and deletes the unused sets.
    fn update_filters(&mut self, cluster: &Cluster) {
        self.groups.clear();
        let mut filters = Vec::new();
        for (key, (policies, links)) in select_policies(cluster) {
            let mut permits = Vec::new();
            for policy in policies {
                permits.extend_from_slice(&policy.permits[&key.direction]);
                self.groups.extend(policy.groups.clone());
            }
            if key.direction == Direction::Ingress {
                exclude_transit_addresses(&mut permits, cluster);
            }
            let filter = Filter { direction: key.direction, policies: key.policy_names, permits, index: None };
            filters.push((filter, key.named_ports, links));
        }

        let members = &mut self.ruleset.members;
        members.retain(|condition, _| self.groups.contains_key(condition) || matches!(condition, Condition::Union(_)));
        for (condition, group) in &self.groups {
            members.entry(condition.clone()).or_insert_with(|| find_members(cluster, group));
        }

        let drafts = filters.iter().map(|(filter, named_ports, _)| Draft::new(filter, named_ports, &self.groups));
        let indexes = index::build(&Vec::from_iter(drafts), members, cluster.address_count());
        self.update_unions(&indexes);
        for ((filter, _, links), index) in filters.into_iter().zip(indexes) {
            self.ruleset.filters.entry(Arc::new(Filter { index, ..filter })).or_default().extend(links);
        }
    }

    /// Adds the unions of `indexes` to `ruleset.members`, and deletes all other unions.
    fn update_unions(&mut self, indexes: &[Option<Index>]) {
        let members = &mut self.ruleset.members;
        let used = BTreeSet::from_iter(indexes.iter().flatten().flat_map(|index| &index.conditions));
        members.retain(|condition, _| !matches!(condition, Condition::Union(_)) || used.contains(condition));
        for condition in used {
            if let Condition::Union(parts) = condition
                && !members.contains_key(condition)
            {
                let mut union = Vec::new();
                for (part, ranges) in parts.iter() {
                    union.extend(members[part].iter().filter(|member| is_within(ranges.as_deref(), **member)));
                }
                members.insert(condition.clone(), BTreeSet::from_iter(union));
            }
        }
    }
}

/// Removes the nodes' transit addresses from the `ipBlock`s of `permits`. Such an address stands for any client, so
/// only a block with all addresses admits it.
fn exclude_transit_addresses(permits: &mut [Permit], cluster: &Cluster) {
    for condition in permits.iter_mut().flat_map(|permit| &mut permit.conditions) {
        if let Condition::AddressRanges(blocks) = condition {
            *blocks = ranges::remove_addresses(blocks, &cluster.transit_addresses);
        }
    }
}

/// What local pods must have in common to share a filter.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FilterKey<'a> {
    direction: Direction,
    policy_names: Vec<String>,
    /// The pods' named ports, because an index has their numbers. Empty for egress.
    named_ports: &'a [(PortName, u16)],
}

/// Returns the policies of each filter that the node needs, and the host-side interfaces of the filter's pods.
fn select_policies(cluster: &Cluster) -> BTreeMap<FilterKey<'_>, (Vec<&Policy>, BTreeSet<String>)> {
    let mut shared = BTreeMap::new();
    for (link, sandbox) in &cluster.sandboxes {
        let Some(namespace) = cluster.namespaces.get(&sandbox.pod.name.namespace) else { continue };
        let pod = cluster.find_pod(&sandbox.pod);
        for direction in Direction::BOTH {
            let mut policies = Vec::from_iter(namespace.policies.values());
            policies.retain(|policy| policy.permits.contains_key(&direction));
            // If the API has not reported the pod, its labels are unknown, and any of these policies might select it.
            // To be safe, give the pod a filter that allows nothing.
            let denies_all = pod.is_none() && !policies.is_empty();
            policies.retain(|policy| pod.is_some_and(|pod| policy.selected_pods.pod_labels.matches(&pod.labels)));
            if denies_all || !policies.is_empty() {
                let policy_names = Vec::from_iter(policies.iter().map(|policy| policy.full_name.clone()));
                let named_ports: &[_] = match (pod, direction) {
                    (Some(pod), Direction::Ingress) => &pod.named_ports,
                    _ => &[],
                };
                let key = FilterKey { direction, policy_names, named_ports };
                let (_, links) = shared.entry(key).or_insert((policies, BTreeSet::new()));
                links.insert(link.clone());
            }
        }
    }
    shared
}

/// Replaces those `members` of `condition` that have `address` by `wanted`, and records the difference in `changes`.
fn replace_members(
    condition: &Condition,
    members: &mut BTreeSet<Member>,
    address: IpAddr,
    wanted: &[Member],
    changes: &mut Changes,
) {
    let outdated = members.range((address, 0)..=(address, u16::MAX)).filter(|member| !wanted.contains(member));
    for member in Vec::from_iter(outdated.copied()) {
        members.remove(&member);
        changes.removed.push((condition.clone(), member));
    }
    for &member in wanted {
        if members.insert(member) {
            changes.added.push((condition.clone(), member));
        }
    }
}

/// Whether `member`, which is a member of `condition`, belongs to the union of `parts` for that reason.
fn is_in_union(parts: &UnionParts, condition: &Condition, member: Member) -> bool {
    parts.get(condition).is_some_and(|ranges| is_within(ranges.as_deref(), member))
}

/// Whether a member's address is in `ranges`. Without ranges, every address is.
fn is_within(ranges: Option<&[(IpAddr, IpAddr)]>, (address, _): Member) -> bool {
    ranges.is_none_or(|ranges| ranges::contain(ranges, address))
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
            Group::Gateways(blocks) => self.node_addresses.iter().any(|address| ranges::contain(blocks, *address)),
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
