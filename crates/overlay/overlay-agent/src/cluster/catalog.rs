//! The catalog: the replicated list of the cluster's overlays. It has one entry for each overlay. In addition, each
//! host on which an overlay was created keeps the settings that it was created with: the host's *copy*.
//!
//! Every host stores the whole catalog and may change any entry, so two hosts can change an entry without seeing each
//! other's change. The entry with the higher `revision` then wins. Each kind of `Edit` adds a different amount to the
//! revision, and this amount acts as its priority:
//!
//! - `Remove` adds 1.
//! - `Join`, by which a host confirms that it has the network, adds 2.
//! - `Replace`, by which a host recreates the network, adds at least 10,000.
//!
//! A definition should disappear when `network rm` deletes the last copy. But a host cannot know whether its copy was
//! the last, so removal works like this:
//!
//! 1. Every `network rm` writes a removal to the catalog. The removal requires all hosts to give up their copies.
//! 2. The hosts that may still need the network are *exempt* from that requirement. The removal lists them.
//! 3. If an exempt host does have the network, it undoes the removal with a `Join`.
//!
//! Other hosts must not undo the removal. Otherwise a host that had left the cluster could return with an old copy, and
//! bring the network back.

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
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog(pub(super) BTreeMap<String, Entry>);

/// The catalog's entry for one network. It holds either the network's definition, or its removal.
///
/// When two hosts have different entries for a network, the greater entry wins. The derived `Ord` compares the fields
/// from top to bottom, so do not reorder them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The entry's version number.
    ///
    /// Each edit raises the revision, except on a host that is outside any cluster (see `edit_catalog`). Such a host
    /// writes revision 0. If it later joins a cluster, the cluster's entries therefore win.
    #[serde(rename = "changed")]
    pub(super) revision: u64,
    /// When the entry was written (Unix time). Of two entries with the same revision, the older one wins. `None` if
    /// no host has confirmed the entry yet.
    pub(super) written: Option<Reverse<u64>>,
    /// The definition, or `None` if the network was removed.
    pub(super) network: Option<OverlayDefinition>,
    /// The details of the removal, if the network was removed.
    pub(super) removal: Option<Removal>,
}

/// A network's removal from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Removal {
    /// The definition that the cluster had until the removal.
    pub(super) network: OverlayDefinition,
    /// The hosts that are exempt from this removal, because they had the network or were unreachable at the time. For
    /// 30 days, such a host may keep the network, and undo the removal by writing the definition back to the catalog.
    pub(super) exempt: BTreeSet<HostId>,
    /// The hosts that might have undone this removal, but were taken out of the cluster afterwards.
    #[serde(default, rename = "former", skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) former_members: BTreeSet<HostId>,
}

/// A change to a network's entry in the catalog.
pub(super) enum Edit {
    /// A host has removed the network.
    Remove(Removal),
    /// A host has the network, and its settings do not contradict the cluster's definition. Either the settings match
    /// that definition, or the network's name is new to the cluster.
    Join(OverlayDefinition),
    /// A host has recreated the network: either with different settings, or after the cluster had removed the network.
    Replace(OverlayDefinition),
}

impl Edit {
    /// Returns the definition that is written or removed.
    pub(super) const fn network(&self) -> &OverlayDefinition {
        let (Self::Join(network) | Self::Replace(network) | Self::Remove(Removal { network, .. })) = self;
        network
    }
}

impl Entry {
    /// Returns the entry's definition if it can be trusted to be up to date. It cannot be trusted in two cases:
    ///
    /// - It comes from a hand-written configuration file, which can change without the agent's knowledge.
    /// - No host has confirmed it.
    pub(super) fn authoritative(&self) -> Option<&OverlayDefinition> {
        self.network.as_ref().filter(|network| network.is_from_command() && self.written.is_some())
    }

    /// Returns the definition, or the one that the network had until its removal.
    pub(super) fn last_definition(&self) -> Option<&OverlayDefinition> {
        self.network.as_ref().or(self.removal.as_ref().map(|removal| &removal.network))
    }

    /// Whether this entry is a removal that forces `host` to give up the network. `network` holds the settings
    /// with which that host has created the network.
    ///
    /// The host keeps its network in these cases:
    ///
    /// - It has created the network after the removal.
    /// - Its network comes from a hand-written configuration file.
    /// - It is exempt from the removal, because it may still need the network (see [`Removal::exempt`]).
    pub(super) fn removes(&self, network: &OverlayDefinition, host: HostId) -> bool {
        let Self { written: Some(Reverse(removed_at)), removal: Some(removal), .. } = self else { return false };
        let created = network.created.unwrap_or_default();
        if removal.former_members.contains(&host) {
            return network.is_from_command() && created <= *removed_at;
        }

        // A network whose time of creation is unknown stays exempt for good.
        let is_in_time = network.created.is_none() || unix_time() < removed_at + CLAIM_LIFETIME_SECONDS;
        // A host may have lost contact with the cluster and created the network just before the removal. The removing
        // host then knew of neither event, and did not list the host in `removal.exempt`. So also exempt a host from
        // the removal if it created the network at most `DETECTION_TIME` earlier.
        let is_concurrent = removed_at.saturating_sub(created) <= DETECTION_TIME;
        let is_exempt = is_in_time && (is_concurrent || removal.exempt.contains(&host));
        network.is_from_command() && created < *removed_at && !is_exempt
    }

    /// Applies `edit` to this entry, and raises the entry's revision.
    pub(super) fn apply(&mut self, edit: Edit) {
        self.written = Some(Reverse(unix_time()));
        self.revision = match edit {
            Edit::Remove(_) => self.revision.saturating_add(1),
            Edit::Join(_) => self.revision.saturating_add(2),
            // Add far more than the other hosts' concurrent `Edit::Join`s can add (2 each), so that the replacement
            // wins over them. Also raise the revision to at least the Unix time, so that the later of two concurrent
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
    /// Ends the exemptions of `host` from all removals of networks, so that it cannot bring a removed network back (see
    /// [`Removal::exempt`]). Called when the host is taken out of the cluster. `last_heartbeat` is a Unix time.
    pub(super) fn end_exemptions(&mut self, host: HostId, last_heartbeat: u64) {
        for entry in self.0.values_mut() {
            let Entry { written: Some(Reverse(removed_at)), removal: Some(removal), revision, .. } = entry else {
                continue;
            };
            let was_listed = removal.exempt.remove(&host);
            let has_failed_during_removal = removed_at.abs_diff(last_heartbeat) <= DETECTION_TIME;
            if was_listed || has_failed_during_removal {
                removal.former_members.insert(host);
                // Together with the removal's 1, this wins against a `Join` that the host could not send any more.
                *revision = revision.saturating_add(2);
            }
        }
    }

    /// Merges other hosts' catalogs into this one.
    pub(super) fn merge<'a>(&mut self, catalogs: impl Iterator<Item = &'a Self>) {
        for (name, entry) in catalogs.flat_map(|other| &other.0) {
            let own_entry = self.0.entry(name.clone()).or_default();
            if *own_entry < *entry {
                own_entry.clone_from(entry);
            }
        }

        // A removal has revision 0 if the host that removed the network knew no other host. Forget such removals, so
        // that they do not affect the networks of a cluster that the host joins later.
        self.0.retain(|_, entry| entry.network.is_some() || entry.revision > 0);
        let removals = self.0.iter().filter(|(_, entry)| entry.network.is_none());
        let newest_first: BTreeSet<_> =
            removals.map(|(name, entry)| (entry.written.unwrap_or(Reverse(0)), name.clone())).collect();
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
