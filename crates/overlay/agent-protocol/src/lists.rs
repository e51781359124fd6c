//! The edits by which `cnm network update` changes an overlay's allow-lists on all hosts.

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
}
