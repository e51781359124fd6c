//! The catalog: the replicated list of the cluster's overlays.
//!
//! An overlay's settings are stored in two places:
//!
//! - The catalog has one entry for each overlay. The entry holds the overlay's *definition*: the subnets and options
//!   that must be the same on all hosts. If the overlay was removed, the entry records the removal instead.
//! - Each host on which the overlay was created keeps the settings that it was created with: the host's *copy*.
//!
//! Every host stores the whole catalog and may change any entry, so two hosts can change an entry without seeing each
//! other's change. The entry with the higher `revision` then wins. Each kind of `Edit` adds a different amount to the
//! revision, and this amount acts as its priority:
//!
//! - `Remove` adds 1.
//! - `Join`, by which a host confirms that it has the network, adds 2.
//! - `Replace`, by which a host recreates the network, adds at least 10,000.
//!
//! `network rm` deletes one host's copy, and the definition should disappear with the last copy. But a host cannot know
//! whether its copy was the last. So every `network rm` records a removal, and the hosts that still have the network
//! undo the removal with a `Join`. The removal lists the hosts that are allowed to do so, the *exempt* hosts. This
//! keeps a former member's stale copy from reviving the network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::OverlayDefinition;
use serde::{Deserialize, Serialize};

use crate::clock::{CLAIM_LIFETIME_SECONDS, unix_time};
use crate::host::HostId;

/// The maximum number of removed networks that the catalog remembers. These entries do not expire with time.
const MAX_REMOVALS: usize = 500;
/// Seconds until a host notices that another is unreachable.
const DETECTION_TIME: u64 = 2;

/// The latest definition or removal of each network, by the network's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog(pub(super) BTreeMap<String, Entry>);

/// One network's settings or its removal. The derived `Ord` picks the winner of two entries, so field order matters.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The entry's version number. Of two entries for the same network, the one with the higher revision wins.
    ///
    /// Each change normally raises the revision. But a host that knows no other host writes revision 0, so that it
    /// cannot overwrite the entries of a cluster that it joins later.
    #[serde(rename = "changed")]
    pub(super) revision: u64,
    /// When the entry was written (Unix time). Of two entries with the same revision, the older one wins.
    // COMPAT(0.3.0): that version omits this field and `removal`, and uses the Unix time as the revision.
    pub(super) written: Option<Reverse<u64>>,
    /// The definition, or `None` if the network was removed.
    pub(super) network: Option<OverlayDefinition>,
    /// The details of the removal, if the network was removed.
    pub(super) removal: Option<Removal>,
}

/// The record that a network was removed from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Removal {
    /// The definition that the cluster had until the removal.
    pub(super) network: OverlayDefinition,
    /// The hosts that may undo the removal within 30 days, by writing the definition back to the catalog. These are the
    /// hosts that still had the network at the time of the removal, or were unreachable then.
    pub(super) exempt: BTreeSet<HostId>,
}

/// A change to a network's entry in the catalog.
pub(super) enum Edit {
    /// A host has removed the network.
    Remove(Removal),
    /// A host confirms that it has the network. This edit is used if the host's settings match the cluster's
    /// definition, or if the network's name is new to the cluster.
    Join(OverlayDefinition),
    /// A host has recreated the network: either with different settings, or after the cluster had removed the network.
    Replace(OverlayDefinition),
}

impl Entry {
    /// Returns the entry's definition if it can be trusted to be up to date. It cannot be trusted in two cases:
    ///
    /// - It comes from a hand-written configuration file, which can change without the agent's knowledge.
    /// - cnm 0.3.0 wrote the entry (`written` is `None`).
    pub(super) fn authoritative(&self) -> Option<&OverlayDefinition> {
        self.network.as_ref().filter(|network| network.is_from_command() && self.written.is_some())
    }

    /// Whether this entry records a removal that forces `host` to give up the network. `network` holds the settings
    /// with which that host has created the network.
    ///
    /// The host keeps its network in these cases:
    ///
    /// - It has created the network after the removal.
    /// - Its network comes from a hand-written configuration file.
    /// - It may still undo the removal (see [`Removal::exempt`]).
    pub(super) fn removes(&self, network: &OverlayDefinition, host: Option<HostId>) -> bool {
        let Self { written: Some(Reverse(removed_at)), removal: Some(removal), .. } = self else { return false };
        // The hosts in `removal.exempt` may keep the network, and undo the removal by writing the definition back to
        // the catalog. They must do so within 30 days.
        // COMPAT(0.3.0): a host that runs cnm 0.3.0 (`created` is `None`) never undoes a removal. The time limit does
        // not apply to such a host, or the host would lose a network that it still uses.
        let is_in_time = network.created.is_none() || unix_time() < removed_at + CLAIM_LIFETIME_SECONDS;
        let created = network.created.unwrap_or_default();
        // `removal.exempt` can miss a host that became unreachable just before the removal, and then created the
        // network. The removing host knew of neither event yet. So also treat a host as exempt if it created the
        // network at most `DETECTION_TIME` before the removal.
        let is_concurrent = removed_at.saturating_sub(created) <= DETECTION_TIME;
        let is_exempt = is_in_time && (is_concurrent || host.is_some_and(|id| removal.exempt.contains(&id)));
        network.is_from_command() && created < *removed_at && !is_exempt
    }

    /// Applies `edit` to this entry, and raises the entry's revision.
    pub(super) fn apply(&mut self, edit: Edit) {
        self.written = Some(Reverse(unix_time()));
        self.revision = match edit {
            Edit::Remove(_) => self.revision.saturating_add(1),
            Edit::Join(_) => self.revision.saturating_add(2),
            // A replacement must win over concurrent `Edit::Join`s. Those add 2 each, so 10,000 is more than all other
            // hosts add together. The revision is also at least the Unix time, so that the later of two concurrent
            // replacements wins.
            Edit::Replace(_) => self.revision.saturating_add(10_000).max(unix_time()),
        };
        (self.network, self.removal) = match edit {
            Edit::Remove(removal) => (None, Some(removal)),
            Edit::Join(network) | Edit::Replace(network) => (Some(network), None),
        };
    }
}

impl Catalog {
    /// Deletes `host` from the `exempt` list of every removed network, so that the host cannot bring those networks
    /// back. Called when the host is taken out of the cluster.
    pub(super) fn end_exemptions(&mut self, host: HostId) {
        for entry in self.0.values_mut() {
            if entry.removal.as_mut().is_some_and(|removal| removal.exempt.remove(&host)) {
                entry.revision = entry.revision.saturating_add(1);
            }
        }
    }

    /// Merges other hosts' catalogs into this one. Keeps at most `MAX_REMOVALS` entries of removed networks.
    pub(super) fn merge<'a>(&mut self, catalogs: impl Iterator<Item = &'a Self>) {
        for (name, entry) in catalogs.flat_map(|other| &other.0) {
            let own_entry = self.0.entry(name.clone()).or_default();
            // COMPAT(0.3.0): when a host with cnm 0.3.0 joins the cluster, it gives the highest revision to the
            // networks that it already had. These definitions have no `version`, and must not overwrite the cluster's
            // definitions. So keep `own_entry`, and copy only the higher revision into it. At equal revisions,
            // `own_entry` wins, because it has a `written` time and the entry from 0.3.0 has none.
            let is_unversioned = entry.network.as_ref().is_some_and(|network| network.version.is_none());
            if entry.written.is_none()
                && is_unversioned
                && own_entry.revision > 0
                && own_entry.authoritative().is_some()
            {
                own_entry.revision = own_entry.revision.max(entry.revision);
            } else if *own_entry < *entry {
                own_entry.clone_from(entry);
            }
        }

        // A removal has revision 0 if the host that removed the network knew no other host. Forget such removals, so
        // that they do not affect the networks of a cluster that the host joins later.
        self.0.retain(|_, entry| entry.network.is_some() || entry.revision > 0);
        // Keep only the newest removals.
        // COMPAT(0.3.0): an entry from that release has no `written` time, but its revision is the Unix time.
        let removals = self.0.iter().filter(|(_, entry)| entry.network.is_none());
        let newest_first: BTreeSet<_> =
            removals.map(|(name, entry)| (entry.written.unwrap_or(Reverse(entry.revision)), name.clone())).collect();
        for (_, name) in newest_first.iter().skip(MAX_REMOVALS) {
            self.0.remove(name);
        }
    }

    /// Returns this catalog without the entries that any of the other `catalogs` has in identical form.
    pub(super) fn without<'a>(&self, catalogs: impl Iterator<Item = &'a Self>) -> Self {
        let mut rest = self.clone();
        catalogs.for_each(|other| rest.0.retain(|name, entry| other.0.get(name) != Some(entry)));
        rest
    }
}
