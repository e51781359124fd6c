//! Records this host's `network create` and `network rm` in the catalog, the list of overlays that all hosts replicate.
//!
//! A definition consists of an overlay's subnets and the options that must be the same on all hosts. A host advertises
//! its own copy of a definition in its claim, the record that reserves its address ranges.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use agent_protocol::{OverlayDefinition, Vni};

use super::Cluster;
use super::catalog::{Edit, Entry, Removal};
use super::decision::Decision;
use super::records::Claim;
use crate::clock::unix_time;

/// How often a host raises the revision of its catalog entries, in seconds. If a host is disconnected for longer and
/// removes a network, the removal loses against the higher revision of the hosts that still use the network.
const RENEWAL_INTERVAL: u64 = 7 * 24 * 3600;

impl Cluster {
    /// Advertises a network that was created on this host. If the agent was stopped at the time (`version` is `None`),
    /// the settings were never compared with the cluster's definition, and do not replace that definition.
    pub fn define_network(&mut self, mut network: OverlayDefinition) {
        if network.version.is_some() {
            self.record_creation(network.clone());
        } else {
            network.version = self.claims.get(network.vni).and_then(|claim| claim.network.version);
            // Running containers may predate the option `internal`, so advertise it only if the kernel enforces it.
            let local = self.subscriptions.local().find(|(vni, _)| **vni == network.vni);
            if network.internal == Some(true) && local.is_some_and(|(_, running)| !running.local.is_internal) {
                network = OverlayDefinition { internal: None, creator: None, ..network };
            }
        }
        self.members.removed_here.remove(&network.name);
        self.members.being_removed.remove(&network.name);
        self.claims.define(network, unix_time());
        self.advertise_claims();
    }

    /// Advertises this host's settings and address ranges for a network after an ADD has changed them. If the new
    /// settings conflict with the cluster's definition in the catalog, they replace that definition. The agent has
    /// checked during ADD that this host may do so.
    pub(super) fn advertise_admitted(&mut self, vni: Vni) {
        if let Some(Claim { network, .. }) = self.claims.get(vni)
            && let Some(in_catalog) = self.members.catalog.0.get(&network.name).and_then(Entry::authoritative)
            && in_catalog.conflict(network).is_some()
        {
            self.edit_catalog(Edit::Replace(network.clone()));
        }
        self.advertise_claims();
    }

    fn record_creation(&mut self, new: OverlayDefinition) {
        let Decision { definition, may_replace, entry, .. } = self.members.decide(&new.name);
        let edit = match definition {
            None if entry.revision == 0 => Edit::Join(new),
            None => Edit::Replace(new),
            Some(current) if current.difference(&new).is_none() => {
                // Equal settings can come from different flags of `network create` (`creator`), which other hosts
                // inherit. Decide whether the catalog gets the new flags or keeps the current flags.
                let prefers_new_flags = may_replace || new.version > current.version || current.creator.is_none();
                Edit::Join(if prefers_new_flags || !current.is_from_command() { new } else { current })
            }
            Some(_) if may_replace => Edit::Replace(new),
            // Another host has created the network a moment earlier, with other settings.
            Some(_) => return,
        };
        self.edit_catalog(edit);
    }

    /// Advertises that a network was removed on this host, and releases this host's address ranges in the network.
    pub(crate) fn forget_network(&mut self, name: &str) {
        let released = self.members.being_removed.remove(name);
        let members = &self.members;
        if let Decision { definition: Some(network), own, others, .. } = members.decide(name) {
            // `exempt` hosts may undo the removal: they have the network, or are unreachable and may have created it.
            let unreachable = members.known.iter().filter(|host| !members.is_steady(host.address)).map(|host| host.id);
            let exempt = others.iter().map(|copy| copy.id).chain(unreachable).flatten().collect();
            let removed = released.or(own.map(|copy| copy.network)).unwrap_or_else(|| network.clone());
            self.members.removed_here.insert(name.to_owned(), removed);
            self.edit_catalog(Edit::Remove(Removal { network, exempt }));
        }
        self.claims.networks.retain(|_, own| own.claim.network.name != name);
        self.advertise_claims();
    }

    /// Adds this host's networks to the cluster's catalog, unless their settings conflict with the cluster's settings.
    /// The catalog can lack a network that another host has removed, or that this host created before joining.
    pub(super) fn complete_catalog(&mut self) {
        let is_alone = self.members.others().next().is_none();
        if self.members.is_starting() || !(is_alone || self.members.replicas.has_all_states) {
            return;
        }

        let names: Vec<String> = self.claims.iter().map(|(_, claim)| claim.network.name.clone()).collect();
        for name in names {
            let Decision { definition: Some(current), own: Some(own), entry, .. } = self.members.decide(&name) else {
                continue;
            };
            let has_valid_copy =
                own.exists() && own.network.conflict(&current).is_none() && !entry.removes(&own.network, own.id);
            let is_in_catalog = entry.network.is_some_and(|in_catalog| {
                in_catalog.conflict(&current).is_none() && (in_catalog.is_from_command() || !current.is_from_command())
            });
            // `written` is `None` if cnm 0.3.0 wrote the entry. The revision is 0 if the writer knew no other host.
            let is_fresh = entry.written.is_some_and(|Reverse(written)| {
                is_alone || (entry.revision > 0 && unix_time() < written + RENEWAL_INTERVAL)
            });
            if has_valid_copy && !(is_in_catalog && is_fresh) {
                self.edit_catalog(Edit::Join(current));
            }
        }
    }

    fn edit_catalog(&mut self, edit: Edit) {
        let (Edit::Join(network) | Edit::Replace(network) | Edit::Remove(Removal { network, .. })) = &edit;
        let entry = self.members.catalog.0.entry(network.name.clone()).or_default();
        let known = &self.members.known;
        // A host that knows no others is new, or was off so long that they all expired. It writes revision 0,
        // so that its entry loses against the entry of a cluster that it joins.
        let is_outsider = known.iter().next().is_none() && (entry.revision == 0 || !known.expired_at_start.is_empty());
        entry.apply(edit);
        if is_outsider {
            entry.revision = 0;
        }
        self.members.merge_catalogs();
        self.schedule.request_write();
    }

    /// Returns the cluster's definition of a network. Returns `None` if only this host has the network: podman removes
    /// networks without notifying the agent, and a new network must not inherit the settings of a removed one.
    pub(crate) fn find_network(&self, name: &str) -> Option<OverlayDefinition> {
        let Decision { definition, own, others, may_replace, .. } = self.members.decide(name);
        if own.is_some() && others.is_empty() && may_replace { None } else { definition }
    }

    /// Whether this host must use the cluster's definition when it creates the network `name`.
    pub(crate) fn is_binding(&self, name: &str) -> bool {
        matches!(self.members.decide(name), Decision { definition: Some(_), may_replace: false, .. })
    }

    /// Returns the result of [`Cluster::find_network`] for every known network name.
    pub(crate) fn list_networks(&self) -> Vec<OverlayDefinition> {
        let claimed = self.members.known.iter().flat_map(|host| host.claims.values()).map(|claim| &claim.network.name);
        let used = self.members.others().flat_map(|host| host.network_names());
        let names: BTreeSet<&String> = claimed.chain(used).chain(self.members.catalog.0.keys()).collect();
        names.into_iter().filter_map(|name| self.find_network(name)).collect()
    }
}
