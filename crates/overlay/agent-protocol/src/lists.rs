//! The edits by which `cnm network update` changes an overlay's allow-lists on all hosts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The addition or removal of one entry of an allow-list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListEdit {
    /// The list's key, such as `allowTo`.
    pub list: String,
    /// The entry. An empty string stands for the list itself, which an overlay can gain or lose.
    pub entry: String,
    /// Whether the entry was added, rather than removed.
    pub is_listed: bool,
    /// When the edit was made (Unix time in milliseconds). The latest edit of an entry counts.
    pub time: u64,
    /// Whether this host has not applied the edit yet.
    pub is_pending: bool,
}

/// The edits of one overlay's allow-lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NetworkLists {
    /// The overlay's name.
    pub network: String,
    /// The latest edit of each entry.
    pub edits: Vec<ListEdit>,
    /// The running hosts that have the overlay, and have not confirmed all edits.
    pub lagging_hosts: Vec<String>,
    /// The hosts that have the overlay, and send no heartbeats.
    pub absent_hosts: Vec<String>,
    /// The options that each other host advertises for the overlay, among them its lists.
    pub other_options: Vec<BTreeMap<String, String>>,
}

impl NetworkLists {
    /// Returns the entries of the list `key` on each other host; `None` for a host without that list.
    pub fn of_other_hosts(&self, key: &str) -> Vec<Option<Vec<&str>>> {
        let mut lists = Vec::new();
        for text in self.other_options.iter().map(|options| options.get(key)) {
            lists.push(text.map(|text| text.split(',').filter(|entry| !["", "none"].contains(entry)).collect()));
        }
        lists
    }

    /// Whether the latest edit of the `entry` of the list `key` has added it. `None` without an edit.
    pub fn is_listed(&self, key: &str, entry: &str) -> Option<bool> {
        self.edits.iter().find(|edit| edit.list == key && edit.entry == entry).map(|edit| edit.is_listed)
    }
}
