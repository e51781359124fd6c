//! The edits by which `cnm network update` changes an overlay's allow-lists on all hosts.
//!
//! Hosts exchange the latest edit of each entry, not whole lists. So a host keeps the entries that only it has, and two
//! concurrent updates do not undo each other. The agent may not write a network's file: `cnm` applies the *pending*
//! edits, and confirms them.

use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::lists::ListEdit;
use serde::{Deserialize, Serialize};

use crate::clock::unix_time;

/// The latest edit of each entry, by `NETWORK LIST ENTRY`. The key `NETWORK` alone has the time at which the cluster
/// has last removed that overlay, which voids all earlier edits.
pub(super) type Edits = BTreeMap<String, Edit>;

/// The checksum of the edits, for each overlay that has pending ones.
pub(crate) type PendingEdits = BTreeMap<String, u64>;

/// An edit of one entry. The greater edit wins, so a removal wins against a simultaneous addition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Edit {
    pub(super) time: u64,
    pub(super) removed: bool,
}

/// The edits that this host knows: the content of `lists.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEdits {
    pub(super) edits: Edits,
    /// The keys of the edits that this host has not applied.
    pub(super) pending: BTreeSet<String>,
}

pub(super) fn network_of(key: &str) -> &str {
    key.split_once(' ').map_or(key, |(network, _)| network)
}

pub(super) fn key_of(network: &str, edit: &ListEdit) -> String {
    format!("{network} {} {}", edit.list, edit.entry)
}

impl ListEdits {
    /// Returns the edits of a network's entries, with their keys.
    pub(super) fn of_network(&self, network: &str) -> impl Iterator<Item = (&String, &Edit)> {
        // `!` follows the space.
        self.edits.range(format!("{network} ")..format!("{network}!"))
    }

    pub(super) fn networks(&self) -> BTreeSet<&str> {
        self.edits.keys().filter(|key| key.contains(' ')).map(|key| network_of(key)).collect()
    }

    /// Returns a number that is the same on two hosts if they know the same edits of a network.
    pub(super) fn checksum(&self, network: &str) -> u64 {
        self.of_network(network).fold(0, |sum, (_, edit)| sum.wrapping_add(edit.time))
    }

    /// Returns a time after all known edits of a network, even if another host's clock is ahead.
    pub(super) fn next_time(&self, network: &str) -> u64 {
        let edits = self.of_network(network).map(|(_, edit)| edit).chain(self.edits.get(network));
        edits.map(|edit| edit.time + 1).max().unwrap_or_default().max(unix_time() * 1000)
    }

    /// Stores an edit, unless it is void or outdated. Returns whether it was stored.
    pub(super) fn insert(&mut self, key: &str, edit: Edit) -> bool {
        let network = network_of(key);
        if [key, network].iter().any(|key| self.edits.get(*key).is_some_and(|known| *known >= edit)) {
            return false;
        }

        if key == network {
            self.edits.retain(|other, known| network_of(other) != network || *known > edit);
            self.pending.retain(|key| self.edits.contains_key(key));
        }
        self.edits.insert(key.to_owned(), edit);
        true
    }
}
