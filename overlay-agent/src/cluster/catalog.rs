//! The catalog of the cluster's networks: for each name, the latest definition or a record of its removal. Every host
//! stores all entries, so a definition is still known when the hosts that created the network are gone.
//!
//! A definition consists of an overlay's subnets and the options that must be the same on all hosts.

use std::collections::BTreeMap;

use agent_protocol::OverlayDefinition;
use serde::{Deserialize, Serialize};

use crate::clock::unix_time;

/// How long the entry of a removed network is kept, in seconds.
const REMOVAL_LIFETIME: u64 = 30 * 24 * 3600;

/// The latest definition or removal of each network, by the network's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog(pub(super) BTreeMap<String, Entry>);

/// The definition or removal of one network. Of two entries for the same name, the later entry wins. At equal times,
/// the derived `Ord` lets a definition win over a removal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// When the entry was written (Unix time). Always later than the entry that it replaces, even if the hosts' clocks
    /// differ.
    changed: u64,
    /// The definition, or `None` if the network was removed.
    network: Option<OverlayDefinition>,
}

/// How well a network's settings protect its containers. If two hosts define a network differently, the safer
/// definition wins even if it is older. `is_internal` counts more than `is_encrypted`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Safety {
    is_internal: bool,
    is_encrypted: bool,
}

pub(super) fn safety(network: &OverlayDefinition) -> Safety {
    Safety { is_internal: network.is_internal() == Some(true), is_encrypted: network.encrypted }
}

impl Catalog {
    /// Returns the definition of the network `name`, unless the network was removed.
    pub(super) fn get(&self, name: &str) -> Option<&OverlayDefinition> {
        self.0.get(name)?.network.as_ref()
    }

    /// Stores `network` as the newest definition of `name`. `None` records that the network was removed.
    pub(super) fn set(&mut self, name: &str, network: Option<OverlayDefinition>) {
        let changed = self.0.get(name).map_or(0, |entry| entry.changed.saturating_add(1)).max(unix_time());
        self.0.insert(name.to_owned(), Entry { changed, network });
    }

    /// Adds a network that exists on this host, unless the catalog already defines a network with that name.
    ///
    /// When hosts merge their catalogs, the entry with the later timestamp wins. This entry gets no new timestamp, so
    /// that it cannot override a definition that another host has just written.
    pub(super) fn keep(&mut self, network: &OverlayDefinition) {
        let entry = self.0.entry(network.name.clone()).or_insert(Entry { changed: 0, network: None });
        entry.network.get_or_insert_with(|| network.clone());
    }

    /// Adds a network that was created while the agent was not running, and whose age is therefore unknown. It replaces
    /// an existing definition only if it is safer (internal or encrypted), or if both agree and only `network` lists
    /// its `options`.
    pub(super) fn add_preexisting(&mut self, network: OverlayDefinition) {
        let is_replaced = |current: &OverlayDefinition| {
            let adds_options = current.options.is_none() && network.options.is_some();
            safety(&network) > safety(current) || (adds_options && current.difference(&network).is_none())
        };
        if self.get(&network.name).is_some_and(is_replaced) {
            self.set(&network.name.clone(), Some(network));
        } else {
            self.keep(&network);
        }
    }

    /// Copies the newer entries of other hosts, and forgets old removals.
    pub(super) fn merge<'a>(&mut self, catalogs: impl Iterator<Item = &'a Self>) {
        for (name, entry) in catalogs.flat_map(|other| &other.0) {
            if self.0.get(name).is_none_or(|own_entry| own_entry < entry) {
                self.0.insert(name.clone(), entry.clone());
            }
        }
        let now = unix_time();
        self.0.retain(|_, entry| entry.network.is_some() || now.saturating_sub(entry.changed) < REMOVAL_LIFETIME);
    }

    /// Returns the entries that are in none of the other `catalogs`.
    pub(super) fn without<'a>(&self, catalogs: impl Iterator<Item = &'a Self>) -> Self {
        let mut rest = self.clone();
        catalogs.for_each(|other| rest.0.retain(|name, entry| other.0.get(name) != Some(entry)));
        rest
    }
}
