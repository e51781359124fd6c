//! Replicates the edits by which `cnm network update` changes an overlay's allow-lists on all hosts.
//!
//! Hosts exchange the latest edit of each entry, not whole lists. So a host keeps the entries that only it has, and two
//! concurrent updates do not undo each other. The agent may not write a network's file: `cnm` applies the *pending*
//! edits, and confirms them.

use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::lists::{ListEdit, NetworkLists};
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::members::Members;
use crate::clock::unix_time;

/// The latest edit of each entry, by `NETWORK LIST ENTRY`. The key `NETWORK` alone has the time at which the cluster
/// has last removed that overlay, which voids all earlier edits.
pub(super) type Edits = BTreeMap<String, Edit>;

/// The checksum of the edits, for each overlay that has pending ones.
pub(crate) type PendingEdits = BTreeMap<String, u64>;

/// An edit of one entry. The greater edit wins, so a removal wins against a simultaneous addition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Edit {
    time: u64,
    removed: bool,
}

/// The edits that this host knows: the content of `lists.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEdits {
    edits: Edits,
    /// The keys of the edits that this host has not applied.
    pending: BTreeSet<String>,
}

fn network_of(key: &str) -> &str {
    key.split_once(' ').map_or(key, |(network, _)| network)
}

fn key_of(network: &str, edit: &ListEdit) -> String {
    format!("{network} {} {}", edit.list, edit.entry)
}

impl ListEdits {
    /// Returns the edits of a network's entries, with their keys.
    fn of_network(&self, network: &str) -> impl Iterator<Item = (&String, &Edit)> {
        // `!` follows the space.
        self.edits.range(format!("{network} ")..format!("{network}!"))
    }

    fn networks(&self) -> BTreeSet<&str> {
        self.edits.keys().filter(|key| key.contains(' ')).map(|key| network_of(key)).collect()
    }

    /// Returns a number that is the same on two hosts if they know the same edits of a network.
    fn checksum(&self, network: &str) -> u64 {
        self.of_network(network).fold(0, |sum, (_, edit)| sum.wrapping_add(edit.time))
    }

    /// Returns a time after all known edits of a network, even if another host's clock is ahead.
    fn next_time(&self, network: &str) -> u64 {
        let edits = self.of_network(network).map(|(_, edit)| edit).chain(self.edits.get(network));
        edits.map(|edit| edit.time + 1).max().unwrap_or_default().max(unix_time() * 1000)
    }

    /// Stores an edit, unless it is void or outdated. Returns whether it was stored.
    fn insert(&mut self, key: &str, edit: Edit) -> bool {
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

impl Members {
    /// Merges the live hosts' edits into this host's. Returns whether this host has something else to advertise.
    ///
    /// As with the catalog, this host omits an edit that a live host with a lower id advertises.
    pub(super) fn merge_list_edits(&mut self) -> bool {
        let own_networks = self.this.network_names();
        let has_network = |network: &str| own_networks.iter().any(|name| *name == network);

        let known = &mut self.list_edits;
        for (key, edit) in self.replicas.live_hosts(&self.this).flat_map(|host| &host.list_edits) {
            if known.insert(key, *edit) && key.contains(' ') {
                known.pending.insert(key.clone());
            }
        }
        // A host that creates the overlay later gets the current lists with its definition.
        known.pending.retain(|key| has_network(network_of(key)));

        let mut advertised = known.edits.clone();
        for host in self.replicas.live_hosts(&self.this).filter(|host| host.announcement.id < self.id) {
            advertised.retain(|key, edit| host.list_edits.get(key) != Some(edit));
        }
        let is_applied =
            |network: &&str| has_network(network) && known.pending.iter().all(|key| network_of(key) != *network);
        let applied = known.networks().into_iter().filter(is_applied);
        let applied = applied.map(|network| (network.to_owned(), known.checksum(network))).collect();

        let has_changed = self.this.list_edits != advertised || self.this.announcement.lists != applied;
        self.this.list_edits = advertised;
        self.this.announcement.lists = applied;
        has_changed
    }
}

impl Cluster {
    /// Advertises edits that this host has applied.
    pub(crate) fn edit_lists(&mut self, network: &str, edits: &[ListEdit]) {
        let known = &mut self.members.list_edits;
        let time = known.next_time(network);
        for edit in edits {
            let key = key_of(network, edit);
            known.insert(&key, Edit { time, removed: !edit.is_listed });
            known.pending.remove(&key);
        }
        self.advertise_list_edits();
    }

    /// Notes that this host has applied other hosts' edits. An entry stays pending if it was edited again meanwhile.
    pub(crate) fn confirm_lists(&mut self, network: &str, edits: &[ListEdit]) {
        let known = &mut self.members.list_edits;
        for edit in edits {
            let key = key_of(network, edit);
            if known.edits.get(&key) == Some(&Edit { time: edit.time, removed: !edit.is_listed }) {
                known.pending.remove(&key);
            }
        }
        self.advertise_list_edits();
    }

    /// Voids the edits of an overlay that no host has, so that they do not change a new overlay of that name.
    pub(super) fn void_list_edits(&mut self, network: &str) {
        let known = &mut self.members.list_edits;
        if known.of_network(network).next().is_some() {
            known.insert(network, Edit { time: known.next_time(network), removed: true });
            self.advertise_list_edits();
        }
    }

    fn advertise_list_edits(&mut self) {
        self.members.merge_list_edits();
        self.schedule.request_write();
    }

    pub(crate) fn pending_list_edits(&self) -> PendingEdits {
        let known = &self.members.list_edits;
        let networks = BTreeSet::from_iter(known.pending.iter().map(|key| network_of(key)));
        networks.into_iter().map(|network| (network.to_owned(), known.checksum(network))).collect()
    }

    /// Returns the edits of each overlay, and the hosts that may lack them.
    pub(crate) fn describe_lists(&self) -> Vec<NetworkLists> {
        let members = &self.members;
        let known = &members.list_edits;

        let mut all = Vec::new();
        let defined = members.catalog.0.keys().map(String::as_str);
        for network in defined.chain(known.networks()).collect::<BTreeSet<&str>>() {
            let mut lists = NetworkLists { network: network.to_owned(), ..NetworkLists::default() };
            for (key, edit) in known.of_network(network) {
                let Some((list, entry)) = key[network.len() + 1..].split_once(' ') else { continue };
                lists.edits.push(ListEdit {
                    list: list.to_owned(),
                    entry: entry.to_owned(),
                    is_listed: !edit.removed,
                    time: edit.time,
                    is_pending: known.pending.contains(key),
                });
            }

            let checksum = known.checksum(network);
            for copy in members.decide(network).others {
                lists.other_options.extend(copy.network.options.clone());
                if lists.edits.is_empty() {
                    continue;
                }

                let mut running = members.others().filter(|host| !members.is_unreachable(host.address));
                match running.find(|host| host.announcement.id == copy.id) {
                    Some(host) if host.announcement.lists.get(network) == Some(&checksum) => {}
                    Some(_) => lists.lagging_hosts.push(copy.host.to_owned()),
                    None => lists.absent_hosts.push(copy.host.to_owned()),
                }
            }
            all.push(lists);
        }
        all
    }
}
