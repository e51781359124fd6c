//! Keeps the agent's cache of the FDB and neighbour entries of this host's containers up to date.
//!
//! ADD creates these static entries on the overlay's bridge, and the agent learns the local containers from them. The
//! agent could dump the kernel's tables after each ADD, but a dump also contains the entries of all remote containers.
//! So this module applies the kernel's netlink notifications to the cache instead.

use std::collections::{BTreeMap, HashSet};

use linux::neighbour::{self, Entry, ListedEntry, Notification};
use netlink::messages;

use super::entry::Key;
use super::overlay::{Devices, Overlay, Tables};
use crate::networks::{RemoteNetwork, RemoteNetworks, Vni};
use crate::notifications::Received;

/// Updates `tables.entries`, the cached FDB and neighbour entries of this host's containers, from the `received`
/// netlink notifications. `devices` has the VXLAN device and the bridge of each network.
///
/// Returns `false` if a changed entry has the MAC or IP address of a container on another host. The change may have
/// overwritten the kernel's entries for that container, so the caller must then dump the kernel's tables.
pub(super) fn apply_notifications(
    tables: &mut Tables,
    received: &Received,
    devices: &BTreeMap<Vni, Devices>,
    remote: &RemoteNetworks,
) -> bool {
    for message in received.datagrams.iter().flat_map(|datagram| messages(datagram)) {
        let Some(Notification { exists, entry: changed }) = neighbour::parse_notification(&message) else { continue };
        // Skip two kinds of entries that normally do not belong to a local container:
        // - Entries with the flag `extern_learn`. This agent or a BGP daemon writes them for remote containers.
        // - The FDB entries for the bridge's own MAC address and its ports' own MAC addresses.
        if changed.is_external() || changed.is_own_address() {
            continue;
        }
        let Some(vni) = network_of(changed.link, tables, devices) else {
            // The entry's link is not part of an overlay: it was deleted, or belongs to another program. Forget all
            // cached entries of that link.
            tables.entries.retain(|listed| listed.link != changed.link);
            continue;
        };
        if remote.get(&vni).is_some_and(|remote| is_on_another_host(changed.entry, remote)) {
            return false;
        }

        let replaced = tables.entries.iter().position(|listed| {
            Key::from(listed.entry) == Key::from(changed.entry) && network_of(listed.link, tables, devices) == Some(vni)
        });
        if let Some(position) = replaced {
            tables.entries.swap_remove(position);
        }
        // Skip dynamic entries, which the kernel learns from packets, for example before ADD creates the static entry.
        if exists && changed.is_static() {
            tables.entries.push(changed);
        }
    }
    true
}

/// Returns the overlay to which the link with this `index` belongs, as its bridge or as a port of that bridge.
fn network_of(index: u32, tables: &Tables, devices: &BTreeMap<Vni, Devices>) -> Option<Vni> {
    let link = tables.links.iter().find(|link| link.index == index)?;
    devices.iter().find(|(_, devices)| [link.index, link.master].contains(&devices.bridge)).map(|(vni, _)| *vni)
}

impl Overlay<'_> {
    /// Returns the static forwarding and neighbour entries of this host's containers.
    pub(super) fn entries_of_containers(&self) -> impl Iterator<Item = ListedEntry> {
        let static_entries = self.entries.iter().map(|listed| **listed).filter(|listed| listed.is_static());
        static_entries.filter(|listed| match listed.entry {
            Entry::Port { .. } => !listed.is_own_address() && self.ports.contains_key(&listed.link),
            Entry::Neighbour { .. } => !listed.is_external(),
            Entry::Tunnel { .. } => false,
        })
    }

    /// Whether each local container has its FDB and neighbour entries.
    ///
    /// Entries can be missing for two reasons:
    ///
    /// - The container's ADD is still in progress.
    /// - The container has just moved to this host. The agent still took it for a remote container, and overwrote the
    ///   entries that ADD had created.
    pub(super) fn has_all_entries(&self) -> bool {
        let ports: HashSet<u32> = self.static_ports().map(|(_, port)| port.link.index).collect();
        self.ports.keys().all(|port| ports.contains(port)) && self.plan_local_repairs(&self.entries_by_key()).is_empty()
    }
}

/// Whether a remote container has the same MAC or IP address as a changed local `entry`.
fn is_on_another_host(entry: Entry, remote: &RemoteNetwork) -> bool {
    match entry {
        Entry::Tunnel { mac, .. } | Entry::Port { mac } => remote.endpoints.contains_key(&mac),
        Entry::Neighbour { ip, mac } => {
            remote.endpoints.contains_key(&mac)
                || remote.endpoints.values().any(|remote| remote.endpoint.addresses.contains(&ip))
        }
    }
}
