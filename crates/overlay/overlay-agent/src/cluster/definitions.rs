//! Advertises which overlays this host has created or removed, and looks up the cluster's overlays.
//!
//! A host's copy of an overlay is part of its claim. The cluster's definition is in the [catalog](super::catalog),
//! which this module edits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::{OverlayDefinition, Vni};

use super::Cluster;
use super::announcements::{Claim, HostDefinition};
use super::catalog::{Edit, Entry, Removal};
use super::decision::{Decision, rank_details};
use super::members::Members;
use crate::clock::unix_time;

/// How often, in seconds, the hosts that have a network rewrite its entry in the catalog.
///
/// The rewrites keep an outdated removal from taking effect. Suppose that a host is disconnected for weeks, and runs
/// `network rm` during that time. Meanwhile, the other hosts raise the entry's revision with each rewrite. When the
/// host reconnects, its removal has the lower revision and is ignored.
const RENEWAL_INTERVAL: u64 = 7 * 24 * 3600;

impl Cluster {
    /// Advertises that this host has `network`. There are two cases:
    ///
    /// - A `network create` command has just created the network. The caller indicates this by setting
    ///   `network.version`. The creation is also written to the catalog.
    /// - The network already existed, for example before the agent was started. Nothing has checked that its settings
    ///   agree with the other hosts' settings, so this function does not write them to the catalog.
    pub fn define_network(&mut self, mut network: OverlayDefinition) {
        if network.version.is_some() {
            if self.members.decide(&network.name).others.is_empty() {
                self.void_list_edits(&network.name);
            }
            self.write_creation(network.clone());
        } else {
            network.version = self.claims.get(network.vni).and_then(|claim| claim.network.version);
            // If the user adds `internal` to the configuration while containers are running, these containers are not
            // isolated. The network must then not be advertised as internal.
            let running = self.subscriptions.find_local(network.vni);
            if network.internal == Some(true) && running.is_some_and(|running| !running.is_internal) {
                // Clear `creator`, too: it holds the flags of `cnm network create`, which may include `--internal`.
                network = OverlayDefinition { internal: None, creator: None, ..network };
            }
        }
        self.members.removed_here.remove(&network.name);
        self.members.being_removed.remove(&network.name);
        self.claims.define(network, unix_time());
        self.advertise_claims();
    }

    /// Advertises this host's settings and host subnets for a network, after an ADD has changed them.
    ///
    /// If the new settings conflict with the network's entry in the catalog, they replace that entry. So the caller
    /// must already have checked that this host may change the network for the whole cluster. An entry that may be
    /// outdated is not replaced here (see [`Entry::authoritative`]).
    pub(super) fn advertise_admitted(&mut self, vni: Vni) {
        if let Some(Claim { network, .. }) = self.claims.get(vni)
            && let Some(in_catalog) = self.members.catalog.0.get(&network.name).and_then(Entry::authoritative)
            && in_catalog.conflict(network).is_some()
        {
            self.edit_catalog(Edit::Replace(network.clone()));
        }
        self.advertise_claims();
    }

    /// Writes to the catalog that `network create` has created the network `new` on this host.
    fn write_creation(&mut self, new: OverlayDefinition) {
        let Decision { definition, may_replace, entry, .. } = self.members.decide(&new.name);
        let edit = match definition {
            // The name is new to the cluster.
            None if entry.revision == 0 => Edit::Join(new),
            // The cluster had a network of this name, and has removed it.
            None => Edit::Replace(new),
            Some(current) if current.difference(&new).is_none() => {
                // The cluster already has this network, with the same subnets and options. The two definitions may
                // still differ in `creator`, which holds the remaining flags of `network create`, such as the labels.
                // Other hosts will create the network with the flags from the catalog, so choose which flags to store.
                //
                // Store the new flags if any of these is true:
                // - This host is allowed to change the network for the whole cluster (`may_replace`).
                // - `new` has a higher version than `current`.
                // - `current` has no flags, or does not come from a `network create` command.
                let prefers_new_flags = may_replace || new.version > current.version || current.creator.is_none();
                Edit::Join(if prefers_new_flags || !current.is_from_command() { new } else { current })
            }
            Some(_) if may_replace => Edit::Replace(new),
            // Another host has created the network a moment earlier, with other settings.
            Some(_) => return,
        };
        self.edit_catalog(edit);
    }

    /// Advertises that a network was removed on this host, and releases its host subnets in the network.
    pub(crate) fn forget_network(&mut self, name: &str) {
        // This host's settings for the network are normally in its claim. But an earlier step of `cnm network rm` may
        // have deleted the claim, and saved the settings in `being_removed`.
        let released = self.members.being_removed.remove(name);
        let Decision { definition, own, .. } = self.members.decide(name);
        if let Some(removed) = released.or(own.map(|copy| copy.network)).or(definition.clone()) {
            self.members.removed_here.insert(name.to_owned(), removed);
        }
        if let Some(network) = definition {
            self.edit_catalog(Edit::Remove(self.plan_removal(network)));
        }
        self.claims.networks.retain(|_, own| own.claim.network.name != name);
        self.advertise_claims();
    }

    /// Returns the removal of `network` from the whole cluster. Other hosts may still need the network, so
    /// these hosts may undo the removal:
    ///
    /// - The hosts that have the network.
    /// - All unreachable hosts, because they may have created the network without this host's knowledge.
    fn plan_removal(&self, network: OverlayDefinition) -> Removal {
        let members = &self.members;
        let with_copy = members.decide(&network.name).others.into_iter().map(|copy| copy.id);
        let unreachable = members.known.iter().filter(|host| !members.is_steady(host.address)).map(|host| host.id);
        Removal { exempt: with_copy.chain(unreachable).collect(), former_members: BTreeSet::new(), network }
    }

    /// Writes this host's networks to the catalog if their entries are missing, outdated or due for renewal. Skips a
    /// network whose settings on this host conflict with the cluster's definition.
    ///
    /// A network can be missing from the catalog for three reasons:
    ///
    /// - Another host has run `network rm`, which removes the entry even though this host still has the network.
    /// - This host created the network before it joined the cluster.
    /// - The network comes from a hand-written configuration file.
    pub(super) fn complete_catalog(&mut self) {
        let is_alone = self.members.others().next().is_none();
        // Wait until the other hosts' announcements have arrived, because this host's catalog may be outdated until
        // then.
        if self.members.is_starting() || !(is_alone || self.members.replicas.has_all_states) {
            return;
        }

        for name in self.own_networks() {
            let decision = self.members.decide(&name);
            let Some(wanted) = decision.wanted_entry().cloned() else { continue };
            let entry = decision.entry;
            // `is_fresh` is false if the entry is due for renewal. If there are other hosts, it is due in two cases:
            // - It is older than `RENEWAL_INTERVAL`.
            // - It has revision 0, which means that it was written by a host that knew no other host.
            //
            // An entry without the time `written` is due even if this host is alone.
            let is_fresh = entry.written.is_some_and(|Reverse(written)| {
                is_alone || (entry.revision > 0 && unix_time() < written + RENEWAL_INTERVAL)
            });
            match entry.network {
                Some(stored) if stored.conflict(&wanted).is_some() => self.edit_catalog(Edit::Replace(wanted)),
                Some(stored) if stored == wanted && is_fresh => {}
                _ => self.edit_catalog(Edit::Join(wanted)),
            }
        }
    }

    /// Returns the names of the networks for which this host may write an entry.
    fn own_networks(&self) -> BTreeSet<String> {
        let mut names: BTreeSet<String> = self.claims.iter().map(|(_, claim)| claim.network.name.clone()).collect();
        // A network has links but no claim if its containers were connected while no agent ran.
        for name in &self.agent_overlays {
            // Links do not show whether they are older than a removal, so they never undo one.
            let is_removed = self.members.removed_here.contains_key(name)
                || self.members.catalog.0.get(name).is_some_and(|entry| entry.removal.is_some());
            if !is_removed {
                names.insert(name.clone());
            }
        }
        names
    }

    /// Returns what a host that is cut off may write in place of `edit`. Such a host never writes settings that
    /// conflict with the catalog's last ones, or a new name, because the unreachable hosts may use other settings.
    fn restrict_edit(&self, edit: Edit) -> Option<Edit> {
        let entry = self.members.catalog.0.get(&edit.network().name)?;
        if entry.last_definition()?.conflict(edit.network()).is_some() {
            // Withdraw the old definition, so that this host can use its new settings if no host has the old ones.
            let mut removal = self.plan_removal(entry.authoritative()?.clone());
            removal.exempt.insert(self.members.id);
            return Some(Edit::Remove(removal));
        }
        match edit {
            // A replacement would win against a change that the other hosts have made meanwhile.
            Edit::Replace(network) => Some(Edit::Join(network)),
            Edit::Join(_) | Edit::Remove(_) => Some(edit),
        }
    }

    /// Applies an edit to this host's catalog, and schedules sending the change to the other hosts.
    fn edit_catalog(&mut self, edit: Edit) {
        let allowed = if self.members.is_cut_off() { self.restrict_edit(edit) } else { Some(edit) };
        let Some(edit) = allowed else { return };

        let entry = self.members.catalog.0.entry(edit.network().name.clone()).or_default();
        let known = &self.members.known;
        // A host that is outside the cluster may join it later, and must not overwrite the cluster's entries then. So
        // it writes the lowest revision, 0. This host counts as outside if it knows no other host, and one of these is
        // true:
        // - The entry still has revision 0, as on a new host.
        // - This host was switched off for so long that it has forgotten the other hosts.
        let is_outsider = known.iter().next().is_none() && (entry.revision == 0 || !known.expired_at_start.is_empty());
        entry.apply(edit);
        if is_outsider {
            entry.revision = 0;
        }
        self.members.merge_catalogs();
        self.schedule.request_write();
    }

    /// Returns the cluster's definition of a network, from which this host can create the network. Returns `None` if
    /// the cluster has no such network.
    ///
    /// Also returns `None` if this host is the only one that has the network. Such a network may in fact be gone,
    /// because podman removes networks without notifying the agent. A new network of the same name must not inherit its
    /// settings.
    pub(crate) fn find_network(&self, name: &str) -> Option<OverlayDefinition> {
        let Decision { definition, own, others, may_replace, .. } = self.members.decide(name);
        if own.is_some() && others.is_empty() && may_replace {
            return None;
        }
        // A host that is cut off cannot write a new network to the catalog. The hosts that it reaches can still copy
        // it.
        definition.or_else(|| others.into_iter().map(|copy| copy.network).max_by_key(rank_details))
    }

    /// Whether this host uses a network, has reserved addresses in it, or has just removed it.
    pub(crate) fn has_joined(&self, vni: Vni, name: &str) -> bool {
        let was_unencrypted = self.members.removed_here.get(name).is_some_and(|network| !network.encrypted);
        self.subscriptions.find_local(vni).is_some()
            || self.claims.get(vni).is_some_and(|claim| !claim.subnets.is_empty() && !claim.network.encrypted)
            || (was_unencrypted && self.members.decide(name).definition.is_some())
    }

    /// Whether the user has said `encrypted=false` for a network, on any of its hosts.
    pub(crate) fn allows_clear_text(&self, name: &str) -> bool {
        let Decision { definition, own, others, .. } = self.members.decide(name);
        let copies = own.iter().chain(&others).map(|copy| &copy.network);
        copies.chain(&definition).any(|network| network.allows_clear_text)
    }

    /// Returns the VNI and the name of each network that this host has without encryption.
    pub(crate) fn unencrypted_networks(&self) -> BTreeMap<Vni, &str> {
        let claimed = self.claims.iter().filter(|(_, claim)| !claim.network.encrypted);
        let running = self.subscriptions.local().map(|(vni, network)| (*vni, &network.local.definition));
        let running = running.filter(|(_, links)| !links.encrypted).map(|(vni, links)| (vni, links.name.as_str()));
        claimed.map(|(vni, claim)| (vni, claim.network.name.as_str())).chain(running).collect()
    }

    /// Whether this host must use the cluster's definition when it creates the network `name`.
    pub(crate) fn is_binding(&self, name: &str) -> bool {
        let Decision { definition, own, others, may_replace, .. } = self.members.decide(name);
        if definition.is_some() {
            return !may_replace;
        }
        own.is_none() && !self.members.removed_here.contains_key(name) && others.iter().any(HostDefinition::exists)
    }

    /// Returns the definitions of the cluster's networks. Like [`Cluster::find_network`], it omits the networks that
    /// only this host has.
    pub(crate) fn list_networks(&self) -> Vec<OverlayDefinition> {
        let claimed = self.members.known.iter().flat_map(|host| host.claims.values()).map(|claim| &claim.network.name);
        let used = self.members.others().filter(|host| !host.is_outdated()).flat_map(|host| host.network_names());
        let names: BTreeSet<&String> = claimed.chain(used).chain(self.members.catalog.0.keys()).collect();
        names.into_iter().filter_map(|name| self.find_network(name)).collect()
    }
}

impl Members {
    /// Merges the live hosts' catalogs into this host's catalog. Then chooses which entries of the catalog this host
    /// advertises, and returns whether that choice has changed.
    ///
    /// One host is enough to advertise an entry. So this host omits an entry if a live host with a lower id already
    /// advertises it.
    pub(super) fn merge_catalogs(&mut self) -> bool {
        self.catalog.merge(self.replicas.live_hosts(&self.this).map(|host| &host.catalog));
        let hosts_with_lower_id = self.replicas.live_hosts(&self.this).filter(|host| host.announcement.id < self.id);
        let advertised = self.catalog.without(hosts_with_lower_id.map(|host| &host.catalog));

        let has_changed = self.this.catalog != advertised;
        self.this.catalog = advertised;
        has_changed
    }
}
