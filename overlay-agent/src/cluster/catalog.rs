//! The catalog: the replicated list of the cluster's overlays. Each entry has a network's definition (the subnets and
//! options that must be the same on all hosts), or records that the network was removed.
//!
//! Every host stores all entries and may write any of them. If two entries have the same name, the higher `revision`
//! wins. An `Edit` raises the revision: `Remove` by 1, `Join` (a host confirms that it has the network) by 2, and
//! `Replace` by at least 10,000. So if two hosts edit an entry without seeing each other, the larger step wins.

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
    /// Rises with each change; the higher revision wins. It stays 0 on a host that has never met another host, so that
    /// such a host cannot overwrite the entries of a cluster that it joins.
    #[serde(rename = "changed")]
    pub(super) revision: u64,
    /// When the entry was written (Unix time). Of two entries with the same revision, the older one wins.
    // COMPAT(0.3.0): that version omits this field and `removal`, and uses the Unix time as the revision.
    pub(super) written: Option<Reverse<u64>>,
    /// The definition, or `None` if the network was removed.
    pub(super) network: Option<OverlayDefinition>,
    pub(super) removal: Option<Removal>,
}

/// The record that a network was removed from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Removal {
    /// The definition that the cluster had until the removal.
    pub(super) network: OverlayDefinition,
    /// The hosts that had the network or were unreachable. For 30 days, they may undo the removal by an `Edit::Join`.
    pub(super) exempt: BTreeSet<HostId>,
}

pub(super) enum Edit {
    /// A host has removed the network.
    Remove(Removal),
    /// A host has the network with the cluster's settings, or has created a network whose name is new.
    Join(OverlayDefinition),
    /// A host has created the network again with other settings, or after a removal.
    Replace(OverlayDefinition),
}

impl Entry {
    /// Returns the definition, unless it may be outdated. That is possible if it is from a hand-written configuration
    /// file instead of `network create`, or if cnm 0.3.0 wrote the entry (`written` is `None`).
    pub(super) fn authoritative(&self) -> Option<&OverlayDefinition> {
        self.network.as_ref().filter(|network| network.is_from_command() && self.written.is_some())
    }

    /// Whether the cluster has removed this network, and `host` must therefore give up its own copy, `network`.
    pub(super) fn removes(&self, network: &OverlayDefinition, host: Option<HostId>) -> bool {
        let Self { written: Some(Reverse(removed_at)), removal: Some(removal), .. } = self else { return false };
        // A host in `exempt` has 30 days to undo the removal if it runs a version after 0.3.0.
        // COMPAT(0.3.0): a host with that version (`created` is `None`) cannot undo a removal, so it gets no deadline.
        let is_in_time = network.created.is_none() || unix_time() < removed_at + CLAIM_LIFETIME_SECONDS;
        let created = network.created.unwrap_or_default();
        // A host that created the network just before the removal may be missing from `exempt`, but counts as exempt.
        let is_concurrent = removed_at.saturating_sub(created) <= DETECTION_TIME;
        let is_exempt = is_in_time && (is_concurrent || host.is_some_and(|id| removal.exempt.contains(&id)));
        network.is_from_command() && created < *removed_at && !is_exempt
    }

    pub(super) fn apply(&mut self, edit: Edit) {
        self.written = Some(Reverse(unix_time()));
        self.revision = match edit {
            Edit::Remove(_) => self.revision.saturating_add(1),
            Edit::Join(_) => self.revision.saturating_add(2),
            // Add 10,000, so that this edit wins even against a concurrent `Edit::Join` from every other host. The Unix
            // time makes the later of two replacements win.
            Edit::Replace(_) => self.revision.saturating_add(10_000).max(unix_time()),
        };
        (self.network, self.removal) = match edit {
            Edit::Remove(removal) => (None, Some(removal)),
            Edit::Join(network) | Edit::Replace(network) => (Some(network), None),
        };
    }
}

impl Catalog {
    /// Revokes a host's right to undo the removal of networks. Called when the host is taken out of the cluster.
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
            // COMPAT(0.3.0): when a host with cnm 0.3.0 joins, its definitions without a `version` get the highest
            // revision, and would overwrite the cluster's definitions. So keep `own_entry`, and raise it to the same
            // revision. It then wins the tie, because it has the field `written`.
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

        // Drop the removals that a host made before it met any other host (revision 0). They must not remove networks
        // from a cluster that the host joins later.
        self.0.retain(|_, entry| entry.network.is_some() || entry.revision > 0);
        let removals = self.0.iter().filter(|(_, entry)| entry.network.is_none());
        let newest_first: BTreeSet<_> =
            removals.map(|(name, entry)| (entry.written.unwrap_or(Reverse(entry.revision)), name.clone())).collect();
        for (_, name) in newest_first.iter().skip(MAX_REMOVALS) {
            self.0.remove(name);
        }
    }

    /// Returns the entries that are in none of the other `catalogs`.
    pub(super) fn without<'a>(&self, catalogs: impl Iterator<Item = &'a Self>) -> Self {
        let mut rest = self.clone();
        catalogs.for_each(|other| rest.0.retain(|name, entry| other.0.get(name) != Some(entry)));
        rest
    }
}
