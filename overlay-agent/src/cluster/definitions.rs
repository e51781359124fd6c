//! Decides which definition of a network wins when hosts disagree, and reports the disagreements.
//!
//! A definition consists of an overlay's subnets and the options that must be the same on all hosts. Each host
//! advertises its definition as part of its claim, the record that reserves its address ranges. In addition, all hosts
//! replicate the catalog, which has the latest definition for each network name.
//!
//! There is no leader: any host can create a network, also during a partition. A host that creates the network later
//! asks its agent for the cluster's definition. The candidates are the definitions in the other hosts' claims, even if
//! those hosts are down, and the definition in the catalog. The first rule that separates two candidates decides:
//!
//! 1. The safer definition wins: first `internal`, then `encrypted`. So a conflict never opens a closed network.
//! 2. The higher `version` wins. The version rises when a network is created again with other settings.
//! 3. The more complete definition wins: first one that names its creator, then one that lists its options.
//! 4. A host that has the network's VXLAN device wins over a host without it, and both win over the catalog.
//! 5. The lower definition by `Ord` wins, so that all hosts break the tie in the same way.
//!
//! For example, three hosts have a network `web`:
//!
//! | host | `internal` | `version` | subnet |
//! |---|---|---|---|
//! | a | yes | 1 | 10.1.0.0/16 |
//! | b | yes | 2 | 10.2.0.0/16 |
//! | c | no | 3 | 10.3.0.0/16 |
//!
//! A fourth host gets b's definition: c loses by rule 1, and a by rule 2. The agents do not change the networks on a
//! and c. They report the differences as problems, until an administrator creates the network again on those hosts.
//! Which hosts exchange endpoints meanwhile is decided separately, by majority, in the module `compatibility`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use agent_protocol::OverlayDefinition;

use super::Cluster;
use super::catalog::{Catalog, safety};
use super::compatibility::{describe_difference, find_other_settings};
use super::members::Members;
use super::records::Member;
use crate::clock::unix_time;
use crate::problem::{Problem, network_problem};

impl Cluster {
    /// Advertises a network that was created on this host. A definition without a version belongs to a network that
    /// existed before the agent was started.
    pub fn define_network(&mut self, mut network: OverlayDefinition) {
        self.members.removed_here.remove(&network.name);
        if network.version.is_some() {
            self.members.catalog.set(&network.name, Some(network.clone()));
        } else {
            self.members.catalog.add_preexisting(network.clone());
            network.version = self.claims.get(network.vni).and_then(|claim| claim.network.version);
        }
        self.claims.define(network, unix_time());
        self.advertise_catalog();
    }

    /// Advertises that a network was removed on this host.
    pub(crate) fn forget_network(&mut self, name: &str) {
        let current = self.members.find_network(name, None);
        self.members.removed_here.insert(name.to_owned(), current);
        self.members.catalog.set(name, None);
        self.advertise_catalog();
    }

    fn advertise_catalog(&mut self) {
        self.members.merge_catalogs();
        self.schedule.request_write();
    }

    /// Returns the catalog of networks, which is saved for a restart of the agent.
    pub(crate) const fn catalog(&self) -> &Catalog {
        &self.members.catalog
    }

    /// Returns the cluster's definition of a network, or `None` if no host, or only this host, has the network.
    pub(crate) fn find_network(&self, name: &str) -> Option<OverlayDefinition> {
        self.members.find_network(name, self.created_elsewhere(name))
    }

    /// Whether this host must use the cluster's existing settings when it creates the network `name`. A host that has
    /// removed the network may choose other settings, unless another host has defined a newer version since.
    pub(crate) fn is_binding(&self, name: &str) -> bool {
        let removed = self.members.removed_here.get(name).and_then(Option::as_ref);
        self.created_elsewhere(name)
            .is_some_and(|current| removed.is_none_or(|removed| current.version > removed.version))
    }

    /// Returns the result of [`Cluster::find_network`] for every known network name.
    pub(crate) fn list_networks(&self) -> Vec<OverlayDefinition> {
        let Members { known, catalog, .. } = &self.members;
        let claimed = known.iter().flat_map(|host| host.claims.values()).map(|claim| &claim.network.name);
        let used = self.members.others().flat_map(|host| host.networks.values()).map(|record| &record.definition.name);
        let names: BTreeSet<&String> = claimed.chain(used).chain(catalog.0.keys()).collect();
        names.into_iter().filter_map(|name| self.find_network(name)).collect()
    }

    /// Returns a network's definition from the replicated catalog, or `None` if this host advertises the network
    /// itself. In that case the catalog may only repeat this host's own definition, which can be stale: the agent is
    /// not notified when a network's configuration file is deleted.
    fn created_elsewhere(&self, name: &str) -> Option<&OverlayDefinition> {
        if self.claims.iter().any(|(_, claim)| claim.network.name == name) {
            return None;
        }
        self.members.catalog.get(name)
    }
}

/// Where a network's definition was found. It breaks ties between definitions: a variant that is declared later wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    /// The replicated catalog of networks, which keeps a definition even if no host uses it any more.
    Catalog,
    /// A host that advertises the network, but has no VXLAN device for it.
    IdleHost,
    /// A host that advertises the network, and has its VXLAN device.
    ActiveHost,
}

impl Members {
    /// Chooses the definition with which this host should create a network, by the rules in the module's documentation.
    /// The candidates are the other hosts' definitions, and the definition `stored` in the catalog.
    fn find_network(&self, name: &str, stored: Option<&OverlayDefinition>) -> Option<OverlayDefinition> {
        let mut candidates = Vec::new();
        for host in self.known.iter() {
            for claim in host.claims.values().filter(|claim| claim.network.name == name) {
                let holder =
                    if host.vteps.contains_key(&claim.network.vni) { Holder::ActiveHost } else { Holder::IdleHost };
                candidates.push((&claim.network, holder));
            }
        }
        if let Some(network) = stored {
            candidates.push((network, Holder::Catalog));
        }

        let best = candidates.into_iter().min_by_key(|(network, holder)| {
            // Prefer a definition that names its creator and its options. Both are missing if the host has the network
            // from a configuration file.
            let completeness = (network.creator.is_some(), network.options.is_some());
            (Reverse((safety(network), network.version, completeness, *holder)), *network)
        });
        if let Some((network, _)) = best {
            return Some(network.clone());
        }

        // No host advertises a full definition. Build one from the link settings (VNI, port and subnets) of any host
        // that has the network.
        let mut networks = self.others().flat_map(|host| &host.networks);
        let (vni, record) = networks.find(|(_, record)| record.definition.name == name)?;
        Some(OverlayDefinition::new(*vni, &record.definition))
    }
}

/// Returns a problem for each network that another host defines differently from this host.
pub(super) fn problems(members: &Members) -> Vec<Problem> {
    let this = &members.this;
    let mut problems = Vec::new();
    for here in this.claims.values().map(|claim| &claim.network) {
        for host in members.other_machines() {
            let theirs = host.claims.values().map(|claim| &claim.network).filter(|there| there.name == here.name);
            problems.extend(theirs.filter_map(|there| compare((this, here), (host, there))));
        }
    }
    problems
}

/// Returns a problem if this host's definition of a network differs from another host's definition.
fn compare(
    (this, here): (&Member, &OverlayDefinition),
    (host, there): (&Member, &OverlayDefinition),
) -> Option<Problem> {
    let name = host.record.name.as_str();
    let problem = |what: String, advice: String| Some(network_problem(here.vni, &here.name, name, &what, advice));

    // Report a network that is internal on only one of the two hosts, if its links exist on the other, open host.
    let open = match (here.is_internal(), there.is_internal()) {
        (Some(true), Some(false)) if host.uses(there) => Some(("this host", name)),
        (Some(false), Some(true)) if this.uses(here) => Some((name, "this host")),
        _ => None,
    };
    if let Some((closed, open)) = open {
        return problem(
            format!("it is internal on {closed}, but not on {open}, whose containers can reach other networks"),
            format!("on {open}, stop its containers, remove the network, and create it with --internal"),
        );
    }

    // If both hosts have the network's links and their VNIs or link settings differ, the module `merge` already reports
    // the difference. Do not report it twice.
    let is_reported = this.networks.get(&here.vni).zip(host.networks.get(&there.vni)).is_some_and(|(ours, theirs)| {
        here.vni != there.vni || find_other_settings(here.vni, &ours.definition, &theirs.definition, name).is_some()
    });
    // Also skip a definition that may be stale: `has` is false if the network may have been deleted without notifying
    // the agent.
    if is_reported || !this.has(here) || !host.has(there) {
        return None;
    }

    let difference = here.difference(there)?;
    let outdated = match here.version.zip(there.version) {
        Some((ours, theirs)) if ours < theirs => "this host, which has the older definition".to_owned(),
        Some((ours, theirs)) if ours > theirs => format!("{name}, which has the older definition"),
        _ => "one of the two hosts".to_owned(),
    };
    problem(
        describe_difference(&difference, name),
        format!("on {outdated}, stop its containers, remove the network, and create it with the other host's settings"),
    )
}
