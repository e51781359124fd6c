//! Compares an overlay's forwarding (FDB) and neighbour tables with the wanted state, and lists the necessary changes.
//!
//! An endpoint on another host needs these entries:
//!
//! - `Entry::Neighbour` maps the endpoint's IP address to its MAC address.
//! - `Entry::Port`, in the bridge's FDB, maps the MAC address to the VXLAN device.
//! - `Entry::Tunnel`, in the VXLAN device's FDB, maps the MAC address to the remote host's tunnel address (`vtep`).
//!
//! Each remote host also needs a *broadcast entry*: an `Entry::Tunnel` with the all-zero MAC address (`BROADCAST`),
//! which floods frames to that host.
//!
//! The agent writes all these entries with the flag `extern_learn` (`is_external`). The entries for this host's own
//! containers are static, and ADD creates them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use ipnet::IpNet;
use linux::neighbour::{BROADCAST, Entry, ListedEntry};
use model::Mac;

use super::entry::{Change, Key};
use super::overlay::{Devices, Overlay};
use crate::networks::{RemoteEndpoint, RemoteNetwork};

pub(super) type EntriesByKey<'a> = HashMap<Key, &'a ListedEntry>;

impl Overlay<'_> {
    pub(super) fn entries_by_key(&self) -> EntriesByKey<'_> {
        self.entries.iter().map(|listed| (listed.entry.into(), *listed)).collect()
    }

    /// Returns the changes that make the kernel's entries match `remote`.
    ///
    /// `previous_hosts` has the tunnel addresses that `remote` had at the previous call. They help to find the entries
    /// of hosts that have left since then.
    ///
    /// After a restart of the agent, `remote` is incomplete at first, so valid entries can look stale.
    /// `keeps_stale_entries` protects them: if it returns true for a host's tunnel address, no entry for that host is
    /// deleted.
    pub(super) fn plan_changes(
        &self,
        remote: &RemoteNetwork,
        previous_hosts: &BTreeSet<IpAddr>,
        keeps_stale_entries: impl Fn(IpAddr) -> bool,
    ) -> Vec<Change> {
        let existing = self.entries_by_key();
        let wanted_entries = self.entries_for_remote(remote);
        let mut changes = self.plan_local_repairs(&existing);

        let missing = wanted_entries.iter().filter(|(link, entry)| needs_write(*link, *entry, &existing));
        changes.extend(missing.map(|(link, entry)| Change::SetRemote(*link, *entry)));

        let wanted_keys: HashSet<Key> = wanted_entries.iter().map(|(_, entry)| Key::from(*entry)).collect();
        let stale = self.entries.iter().filter(|listed| {
            self.is_remote(listed, previous_hosts)
                && !wanted_keys.contains(&listed.entry.into())
                && !vtep_of(listed.entry, &existing).is_some_and(&keeps_stale_entries)
        });
        changes.extend(stale.map(|listed| Change::Delete(listed.link, listed.entry)));
        changes
    }

    /// Returns all entries that the other hosts and their endpoints need, each with the index of its interface.
    fn entries_for_remote(&self, remote: &RemoteNetwork) -> Vec<(u32, Entry)> {
        let devices = self.devices();
        let mut wanted_entries: Vec<(u32, Entry)> =
            remote.vteps.iter().map(|vtep| (devices.vxlan, Entry::Tunnel { mac: BROADCAST, vtep: *vtep })).collect();
        // Skip local MAC addresses: the container has moved here, and its old host may not know that yet.
        let local = self.local_macs();
        for (mac, endpoint) in remote.endpoints.iter().filter(|(mac, _)| !local.contains(mac)) {
            wanted_entries.extend(endpoint_entries(devices, *mac, endpoint));
        }
        wanted_entries
    }

    /// Returns the MAC addresses on this host: the bridge's static FDB entries that do not lead to the VXLAN device.
    fn local_macs(&self) -> HashSet<Mac> {
        let macs = self.entries.iter().filter_map(|listed| match listed.entry {
            Entry::Port { mac } if listed.is_static() && listed.link != self.device.index => Some(mac),
            _ => None,
        });
        macs.collect()
    }

    /// Whether an FDB or neighbour entry leads to another host, and was written by the agent or by a similar daemon.
    /// Such entries normally have the flag `extern_learn`.
    fn is_remote(&self, listed: &ListedEntry, previous_hosts: &BTreeSet<IpAddr>) -> bool {
        match listed.entry {
            // Recognise a broadcast entry by its host, because the flag `extern_learn` is unreliable here. All
            // broadcast entries share the all-zero MAC address, and the kernel lists them all with the flags of the
            // first one.
            Entry::Tunnel { mac: BROADCAST, vtep } if previous_hosts.contains(&vtep) => true,
            // Check the link as well as the flag. When a container moves to this host, ADD points the container's FDB
            // entry to a local veth, but the entry keeps the flag.
            _ => listed.is_external() && [self.device.index, self.bridge.index].contains(&listed.link),
        }
    }

    /// Returns the changes that restore local containers' FDB and neighbour entries, if the agent has damaged them.
    ///
    /// That happens in a race when a container moves to this host. The agent reads the kernel's tables while they still
    /// have the container's remote entries. Just afterwards, ADD turns these into local entries. The agent acts on what
    /// it has read, and so deletes or overwrites the new local entries.
    pub(super) fn plan_local_repairs(&self, existing: &EntriesByKey<'_>) -> Vec<Change> {
        let mut changes = Vec::new();
        // Restore the missing neighbour entries.
        for (mac, port) in self.static_ports() {
            let missing = port.addresses.iter().map(IpNet::addr).filter(|ip| local_neighbour(*ip, existing).is_none());
            changes.extend(missing.map(|ip| Change::SetLocal(self.bridge.index, Entry::Neighbour { ip, mac })));
        }

        for port in self.ports.values() {
            for neighbour in port.addresses.iter().filter_map(|net| local_neighbour(net.addr(), existing)) {
                if let Entry::Neighbour { mac, .. } = neighbour.entry
                    && let Some(current) = existing.get(&Key::Port(mac))
                    && current.is_external()
                    && current.link == self.device.index
                {
                    changes.push(Change::SetLocal(port.link.index, Entry::Port { mac }));
                }
            }
        }
        changes
    }
}

/// Returns the neighbour entry for `ip` if that entry belongs to a local container.
fn local_neighbour<'a>(ip: IpAddr, existing: &EntriesByKey<'a>) -> Option<&'a ListedEntry> {
    existing.get(&Key::Neighbour(ip)).copied().filter(|listed| listed.is_static() && !listed.is_external())
}

/// Returns the FDB and neighbour entries for a container or gateway on another host. Each entry is paired with the
/// index of the interface to which it belongs: the VXLAN device for FDB entries, and the bridge for neighbour entries.
pub(super) fn endpoint_entries(
    Devices { vxlan, bridge }: Devices,
    mac: Mac,
    remote: &RemoteEndpoint,
) -> impl Iterator<Item = (u32, Entry)> {
    let forwarding = [(vxlan, Entry::Tunnel { mac, vtep: remote.vtep }), (vxlan, Entry::Port { mac })];
    let neighbours = remote.endpoint.addresses.iter().map(move |ip| (bridge, Entry::Neighbour { ip: *ip, mac }));
    forwarding.into_iter().chain(neighbours)
}

/// Whether the agent must write `entry`, an FDB or neighbour entry for another host, to the kernel. `link` is the index
/// of the interface to which the entry belongs.
///
/// The agent leaves a static entry alone if it lacks the flag `extern_learn`, because ADD, another program or an
/// administrator has created it. The only exception is a static neighbour entry that is left from a deleted container.
fn needs_write(link: u32, entry: Entry, existing: &EntriesByKey<'_>) -> bool {
    let Some(current) = existing.get(&entry.into()) else { return true };
    let is_right = current.link == link && current.entry == entry;
    if current.is_external() {
        return !is_right;
    }
    if !current.is_static() {
        return true;
    }

    let is_used = match current.entry {
        // If the bridge's FDB lacks the neighbour's MAC address, the container with that address was deleted. Its
        // static neighbour entry may then be replaced.
        Entry::Neighbour { mac, .. } => existing.contains_key(&Key::Port(mac)),
        Entry::Tunnel { .. } | Entry::Port { .. } => true,
    };
    !is_right && !is_used
}

/// Returns the tunnel address of the host to which an entry belongs.
fn vtep_of(entry: Entry, existing: &EntriesByKey<'_>) -> Option<IpAddr> {
    match entry {
        Entry::Tunnel { vtep, .. } => Some(vtep),
        Entry::Port { mac } | Entry::Neighbour { mac, .. } => vtep_of(existing.get(&Key::Tunnel(mac))?.entry, existing),
    }
}
