//! Reads and writes the tables of the overlays in this host's kernel.
//!
//! [`OverlayTables::update`] reads the containers of this host, and writes those of the other hosts: forwarding
//! entries, neighbour entries, and the hosts from which the firewall accepts VXLAN packets. [`watch_overlays`] says
//! when to call it again.

mod entry;
mod local;
mod notifications;
mod overlay;
mod plan;
mod tunnel_addresses;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use linux::Linux;
use linux::neighbour::{self, ListedEntry};
use model::errno::{ENODEV, ENOENT};
use model::{Kernel as _, KernelError, Netns, Vxlan};
use netfilter::HostFirewall;
use netlink::{Netlink, Refusal};

use crate::networks::{EndpointChanges, LocalNetworks, RemoteNetworks, Vni};
use crate::notifications::Received;
use crate::upgrade;
use entry::{Change, Key};
pub use notifications::watch_overlays;
use overlay::{Devices, Overlay, Tables};
use plan::endpoint_entries;
pub(crate) use tunnel_addresses::TunnelAddresses;

/// How many changes are sent at once. The kernel's answers must fit into the socket's buffer (about 200 KiB).
const MAX_BATCH_CHANGES: usize = 128;

/// The kernel of the network namespace in which it is opened.
#[derive(Debug)]
pub struct OverlayTables {
    linux: Linux,
    socket: Netlink,
    firewall: HostFirewall,
    /// Until then, entries that a previous process wrote stay, except those for `complete_hosts`.
    stale_until: Instant,
    complete_hosts: BTreeSet<IpAddr>,
    /// The other hosts of each network at the last update.
    hosts: BTreeMap<Vni, BTreeSet<IpAddr>>,
    /// The VXLAN device and the bridge of each network at the last update.
    devices: BTreeMap<Vni, Devices>,
    /// The networks of other control planes at the last update.
    foreign: Vec<Vni>,
    /// The entries of this host's containers, as of the last update and the notifications since then. `None`: they must
    /// be read.
    local: Option<Vec<ListedEntry>>,
    /// What the firewall accepts, as of the last update.
    senders: Vec<Senders>,
    /// The number of the firewall's last change when `senders` were restored.
    generation: Option<u32>,
}

/// The hosts from which the firewall accepts the VXLAN packets of a network.
#[derive(Debug)]
struct Senders {
    network: String,
    vxlan: Vxlan,
    hosts: Vec<IpAddr>,
}

/// The result of [`OverlayTables::update`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// The networks of this host that have no other control plane.
    pub networks: LocalNetworks,
    /// What the kernel has refused, one sentence each.
    pub problems: Vec<String>,
}

impl OverlayTables {
    /// Opens the netlink sockets.
    ///
    /// Entries that a previous process wrote for a host stay for `stale_time`, or until all endpoints of the host are
    /// known ([`OverlayTables::add_complete_hosts`]).
    ///
    /// # Errors
    /// If no netlink socket can be opened, or the kernel refuses the upgrade from 1d1cf5d.
    pub fn open(stale_time: Duration) -> Result<Self, KernelError> {
        let socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io("open a netlink socket", &error))?;
        let mut firewall = HostFirewall::new(linux::is_own_address);
        upgrade::take_over_firewall(&mut firewall)?;
        Ok(Self {
            linux: Linux::open(None)?,
            socket,
            firewall,
            stale_until: Instant::now() + stale_time,
            complete_hosts: BTreeSet::new(),
            hosts: BTreeMap::new(),
            devices: BTreeMap::new(),
            foreign: Vec::new(),
            local: None,
            senders: Vec::new(),
            generation: None,
        })
    }

    /// The index of a network's bridge, as of the last update.
    #[must_use]
    pub fn bridge(&self, vni: Vni) -> Option<u32> {
        self.devices.get(&vni).map(|devices| devices.bridge)
    }

    /// Adds the tunnel addresses of hosts whose endpoints are all known. [`OverlayTables::update`] deletes their stale
    /// entries.
    pub fn add_complete_hosts(&mut self, hosts: impl IntoIterator<Item = IpAddr>) {
        self.complete_hosts.extend(hosts);
    }

    /// Whether entries that a previous process wrote for a host must stay, because its endpoints are not all known yet.
    /// `vtep` is the host's tunnel address.
    #[must_use]
    pub fn keeps_stale_entries(&self, vtep: IpAddr) -> bool {
        self.is_starting() && !self.complete_hosts.contains(&vtep)
    }

    /// Whether entries of a previous process may still be kept.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        Instant::now() < self.stale_until
    }

    /// Reads the networks of this host, and makes the entries for other hosts equal to `remote`.
    ///
    /// If another control plane, like FRR, writes the entries of a network, only the firewall is changed: it accepts
    /// VXLAN packets from the hosts that receive broadcasts.
    ///
    /// # Errors
    /// If the kernel does not list its links, addresses or entries.
    pub fn update(&mut self, remote: &RemoteNetworks) -> Result<Update, KernelError> {
        self.foreign = self.firewall.overlays_of_other_control_planes()?;
        let mut tables = self.read_all()?;
        let is_starting = self.is_starting();

        let mut changes = Vec::new();
        for overlay in tables.overlays().into_iter().filter(|overlay| !self.foreign.contains(&overlay.vxlan.vni)) {
            if let Some(remote) = remote.get(&overlay.vxlan.vni) {
                let previous_hosts = self.hosts.insert(overlay.vxlan.vni, remote.vteps.clone()).unwrap_or_default();
                changes.extend(overlay.plan_changes(remote, &previous_hosts, |vtep| self.keeps_stale_entries(vtep)));
            }
        }

        let mut problems = self.apply(&changes)?;
        if !changes.is_empty() {
            tables = self.read_all()?;
        }

        let overlays = tables.overlays();
        let senders = overlays.iter().map(|overlay| Senders {
            network: overlay.name.to_owned(),
            vxlan: overlay.vxlan,
            hosts: overlay.broadcast_hosts(),
        });
        // After a start, no other host is known yet. The rules of the previous process stay.
        self.senders = senders.filter(|senders| !senders.hosts.is_empty() || !is_starting).collect();
        problems.extend(self.write_senders());

        let managed = overlays.iter().filter(|overlay| !self.foreign.contains(&overlay.vxlan.vni));
        self.devices = managed.clone().map(|overlay| (overlay.vxlan.vni, overlay.devices())).collect();
        self.local = Some(overlays.iter().flat_map(Overlay::entries_of_containers).collect());
        Ok(Update { networks: managed.map(|overlay| (overlay.vxlan.vni, overlay.local_network())).collect(), problems })
    }

    /// Reads the networks of this host again, after these notifications. Returns `None` if something else than
    /// containers of this host has changed. Then call [`OverlayTables::update`].
    ///
    /// # Errors
    /// If the kernel does not list its links or addresses.
    pub fn update_local(
        &mut self,
        received: &Received,
        remote: &RemoteNetworks,
    ) -> Result<Option<LocalNetworks>, KernelError> {
        let Some(entries) = self.local.take().filter(|_| !received.lost) else { return Ok(None) };
        let mut tables = self.read_links(entries)?;
        if !local::follow(&mut tables, received, &self.devices, remote) {
            return Ok(None);
        }

        let mut managed = tables.overlays();
        managed.retain(|overlay| !self.foreign.contains(&overlay.vxlan.vni));
        let devices: BTreeMap<Vni, Devices> =
            managed.iter().map(|overlay| (overlay.vxlan.vni, overlay.devices())).collect();
        if devices != self.devices || !managed.iter().all(Overlay::has_all_entries) {
            return Ok(None);
        }

        let networks = managed.iter().map(|overlay| (overlay.vxlan.vni, overlay.local_network())).collect();
        self.local = Some(tables.entries);
        Ok(Some(networks))
    }

    /// Writes the hosts that may send VXLAN packets again, if any rule of the firewall has changed: ADD and `cnm
    /// repair` create deleted rules without hosts. Returns one sentence for each change that the kernel has refused.
    ///
    /// A subscription to the changes would slow down kube-proxy, because the kernel then describes each of its rules.
    pub fn restore_senders(&mut self) -> Vec<String> {
        if self.senders.is_empty() {
            return Vec::new();
        }
        let generation = self.firewall.generation().ok();
        if std::mem::replace(&mut self.generation, generation) == generation {
            Vec::new()
        } else {
            self.write_senders()
        }
    }

    fn write_senders(&mut self) -> Vec<String> {
        let errors = self.senders.iter().filter_map(|Senders { network, vxlan, hosts }| {
            self.firewall.set_vxlan_hosts(network, vxlan.port, vxlan.vni, hosts).err()
        });
        errors.map(|error| error.to_string()).collect()
    }

    /// Changes only the entries for changed endpoints of other hosts, without a look at the others.
    /// Returns one sentence for each change that the kernel has refused.
    ///
    /// # Errors
    /// If the kernel does not answer.
    pub fn update_endpoints(
        &mut self,
        endpoints: &EndpointChanges,
        remote: &RemoteNetworks,
    ) -> Result<Vec<String>, KernelError> {
        let mut changes = Vec::new();
        for ((vni, mac), previous) in endpoints {
            // A network of another control plane, or one whose devices are being created or deleted. The next update
            // sees it.
            let Some(&devices) = self.devices.get(vni) else { continue };
            let current = remote.get(vni).and_then(|network| network.endpoints.get(mac));
            let [old, new]: [Vec<_>; 2] = [previous.as_ref(), current].map(|endpoint| {
                endpoint.into_iter().flat_map(|endpoint| endpoint_entries(devices, *mac, endpoint)).collect()
            });

            let removed =
                old.iter().filter(|(_, entry)| !new.iter().any(|(_, new)| Key::from(*entry) == Key::from(*new)));
            changes.extend(removed.map(|(link, entry)| Change::Delete(*link, *entry)));
            let added = new.iter().filter(|new| !old.contains(new));
            changes.extend(added.map(|(link, entry)| Change::SetRemote(*link, *entry)));
        }
        self.apply(&changes)
    }

    fn read_all(&mut self) -> Result<Tables, KernelError> {
        let entries = neighbour::list_all(&mut self.socket);
        self.read_links(entries.map_err(|refusal| refused("list forwarding entries", refusal))?)
    }

    fn read_links(&mut self, entries: Vec<ListedEntry>) -> Result<Tables, KernelError> {
        let links = self.linux.links(Netns::Host, 0)?;
        Ok(Tables { links, addresses: self.linux.all_addresses(Netns::Host)?, entries })
    }

    /// Makes the changes, and returns one sentence for each that the kernel has refused.
    fn apply(&mut self, changes: &[Change]) -> Result<Vec<String>, KernelError> {
        let mut problems = Vec::new();
        for chunk in changes.chunks(MAX_BATCH_CHANGES) {
            let mut batch = self.socket.batch();
            chunk.iter().for_each(|change| change.write(&mut batch));
            let answers = self.socket.exchange(&batch, |_| {});
            let answers = answers.map_err(|error| KernelError::io("change forwarding entries", &error))?;

            for (change, answer) in chunk.iter().zip(answers) {
                match answer {
                    // The link or the entry was deleted meanwhile.
                    Err(refusal) if [ENODEV, ENOENT].contains(&refusal.errno) => {}
                    Err(refusal) => problems.push(refused(change.to_string(), refusal).to_string()),
                    Ok(()) => {}
                }
            }
        }
        Ok(problems)
    }
}

pub(crate) fn refused(what: impl Into<String>, refusal: Refusal) -> KernelError {
    KernelError::new(what, refusal.errno, refusal.message)
}
