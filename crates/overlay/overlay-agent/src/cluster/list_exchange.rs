//! Exchanges the [edits of allow-lists](super::list_edits) with the other hosts, and with `cnm`.

use std::collections::BTreeSet;

use agent_protocol::lists::{ListEdit, NetworkLists};

use super::Cluster;
use super::list_edits::{Edit, PendingEdits, key_of, network_of};
use super::members::Members;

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
