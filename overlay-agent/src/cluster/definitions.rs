//! Records this host's `network create` and `network rm` in the *catalog*, the list of overlays that all hosts
//! replicate.
//!
//! For each overlay, the catalog has the cluster's *definition*: the subnets and options that must be the same on all
//! hosts. Any host may edit an entry of the catalog. Each edit raises the entry's *revision*, and the highest revision
//! wins (module `catalog`). There are three edits:
//!
//! - `Join`: a host confirms that it has the overlay, or adds an overlay whose name is new to the cluster.
//! - `Replace`: a host has recreated the overlay, with other settings or after its removal.
//! - `Remove`: a host has removed the overlay. Hosts that still have the overlay undo the removal with a `Join`.
//!
//! A host that has the overlay also advertises its own settings for it, the host's *copy*. The copy is part of the
//! host's *claim*, the record that reserves the host's address ranges. `Members::decide` determines the definition from
//! the catalog and the copies.
//!
//! A host may replace the definition only if its own copy was compatible with that definition (`may_replace`). For
//! example, a host that has used the cluster's overlay `shop` can remove it and recreate it with other options. A host
//! that joins the cluster with a conflicting `shop` of its own cannot change the cluster's `shop`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use agent_protocol::{OverlayDefinition, Vni};

use super::Cluster;
use super::catalog::{Edit, Entry, Removal};
use super::decision::Decision;
use super::records::Claim;
use crate::clock::unix_time;

/// How often, in seconds, the hosts that have a network rewrite its entry in the catalog (the cluster's replicated list
/// of networks).
///
/// Each rewrite raises the entry's revision, and the entry with the highest revision wins. This protects the network
/// from a host that is cut off for longer than the interval. If that host removes the network in the meantime, its
/// removal has a lower revision than the cluster's entry, and is ignored when the host reconnects.
const RENEWAL_INTERVAL: u64 = 7 * 24 * 3600;

impl Cluster {
    /// Advertises a network that was created on this host.
    ///
    /// If `network.version` is set, a `network create` command has just created the network, and the creation is
    /// recorded in the catalog (the cluster's list of networks).
    ///
    /// Otherwise the network already existed, for example before the agent was started. Its settings were never
    /// compared with the cluster's definition, so they do not replace that definition.
    pub fn define_network(&mut self, mut network: OverlayDefinition) {
        if network.version.is_some() {
            self.record_creation(network.clone());
        } else {
            network.version = self.claims.get(network.vni).and_then(|claim| claim.network.version);
            // Do not advertise the network as internal if its running containers are not isolated. That happens when
            // `internal` was added to the configuration after they had started. Clear `creator` as well: it stores the
            // flags of `cnm network create`, which may include `--internal`.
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

    /// Advertises this host's settings and address ranges for a network. Called when the agent has accepted an ADD that
    /// changes them.
    ///
    /// If the new settings conflict with the cluster's definition of the network, they become the new definition. This
    /// function does not check whether this host may make that change: the agent has checked it before accepting the
    /// ADD.
    pub(super) fn advertise_admitted(&mut self, vni: Vni) {
        if let Some(Claim { network, .. }) = self.claims.get(vni)
            && let Some(in_catalog) = self.members.catalog.0.get(&network.name).and_then(Entry::authoritative)
            && in_catalog.conflict(network).is_some()
        {
            self.edit_catalog(Edit::Replace(network.clone()));
        }
        self.advertise_claims();
    }

    /// Records in the catalog that `network create` has created the network `new` on this host.
    fn record_creation(&mut self, new: OverlayDefinition) {
        let Decision { definition, may_replace, entry, .. } = self.members.decide(&new.name);
        let edit = match definition {
            None if entry.revision == 0 => Edit::Join(new),
            None => Edit::Replace(new),
            Some(current) if current.difference(&new).is_none() => {
                // The subnets and options are equal, but the other flags of `network create` (stored in `creator`) may
                // differ, for example the labels. Other hosts create the network with the flags in the catalog. The new
                // flags replace the catalog's flags in each of these cases:
                // - This host may replace the definition.
                // - The new definition has a higher version.
                // - The current definition has no `creator`, or was not made by a `network create` command.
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
        // `cnm network rm` may already have released this host's claim. `being_removed` then has the settings that the
        // network had on this host.
        let released = self.members.being_removed.remove(name);
        let members = &self.members;
        if let Decision { definition: Some(network), own, others, .. } = members.decide(name) {
            // The removal is recorded for the whole cluster, although other hosts may still need the network. So it
            // lists the hosts that may write the network back to the catalog (`exempt`):
            // - the hosts that have the network
            // - all unreachable hosts, because they may have created the network without this host's knowledge
            let unreachable = members.known.iter().filter(|host| !members.is_steady(host.address)).map(|host| host.id);
            let exempt = others.iter().map(|copy| copy.id).chain(unreachable).flatten().collect();
            let removed = released.or(own.map(|copy| copy.network)).unwrap_or_else(|| network.clone());
            self.members.removed_here.insert(name.to_owned(), removed);
            self.edit_catalog(Edit::Remove(Removal { network, exempt }));
        }
        self.claims.networks.retain(|_, own| own.claim.network.name != name);
        self.advertise_claims();
    }

    /// Writes this host's networks to the catalog if their entries are missing or due for renewal. Skips a network
    /// whose settings on this host conflict with the cluster's definition.
    ///
    /// A network can be missing from the catalog for two reasons:
    ///
    /// - Another host has run `network rm`, which removes the entry even though this host still has the network.
    /// - This host created the network before it joined the cluster.
    pub(super) fn complete_catalog(&mut self) {
        let is_alone = self.members.others().next().is_none();
        // Wait until the other hosts' records have arrived, because this host's catalog may be outdated until then.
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
            // Count the entry as missing if it conflicts with the definition. Also count it as missing if it comes from
            // a hand-written file, whereas the definition comes from `network create`.
            let is_in_catalog = entry.network.is_some_and(|in_catalog| {
                in_catalog.conflict(&current).is_none() && (in_catalog.is_from_command() || !current.is_from_command())
            });
            // An entry that is not fresh is written again. While this host is alone, entries stay fresh. In a cluster,
            // an entry needs renewal in two cases:
            // - It is older than `RENEWAL_INTERVAL`.
            // - It has revision 0, which means that it was written by a host that knew no other host.
            // COMPAT(0.3.0): an entry from that release has no `written` time, and is always written again.
            let is_fresh = entry.written.is_some_and(|Reverse(written)| {
                is_alone || (entry.revision > 0 && unix_time() < written + RENEWAL_INTERVAL)
            });
            if has_valid_copy && !(is_in_catalog && is_fresh) {
                self.edit_catalog(Edit::Join(current));
            }
        }
    }

    /// Applies an edit to this host's catalog, and schedules sending the change to the other hosts.
    fn edit_catalog(&mut self, edit: Edit) {
        let (Edit::Join(network) | Edit::Replace(network) | Edit::Remove(Removal { network, .. })) = &edit;
        let entry = self.members.catalog.0.entry(network.name.clone()).or_default();
        let known = &self.members.known;
        // A host that knows no other hosts must not overwrite the entries of a cluster that it joins later. So such an
        // outsider gives its entries the lowest revision, 0. This applies to a new host, and to a host that was off for
        // so long that its records of all other hosts have expired.
        let is_outsider = known.iter().next().is_none() && (entry.revision == 0 || !known.expired_at_start.is_empty());
        entry.apply(edit);
        if is_outsider {
            entry.revision = 0;
        }
        self.members.merge_catalogs();
        self.schedule.request_write();
    }

    /// Returns the cluster's definition of a network, from which this host can create the network.
    ///
    /// Returns `None` if the cluster has no such network, or if only this host has it. In the second case, the agent's
    /// record may be stale, because podman removes networks without notifying the agent. A new network of the same name
    /// must not inherit the stale settings.
    pub(crate) fn find_network(&self, name: &str) -> Option<OverlayDefinition> {
        let Decision { definition, own, others, may_replace, .. } = self.members.decide(name);
        if own.is_some() && others.is_empty() && may_replace { None } else { definition }
    }

    /// Whether this host must use the cluster's definition when it creates the network `name`.
    pub(crate) fn is_binding(&self, name: &str) -> bool {
        matches!(self.members.decide(name), Decision { definition: Some(_), may_replace: false, .. })
    }

    /// Returns the definitions of the cluster's networks. Like [`Cluster::find_network`], it omits the networks that
    /// only this host has.
    pub(crate) fn list_networks(&self) -> Vec<OverlayDefinition> {
        let claimed = self.members.known.iter().flat_map(|host| host.claims.values()).map(|claim| &claim.network.name);
        let used = self.members.others().flat_map(|host| host.network_names());
        let names: BTreeSet<&String> = claimed.chain(used).chain(self.members.catalog.0.keys()).collect();
        names.into_iter().filter_map(|name| self.find_network(name)).collect()
    }
}
