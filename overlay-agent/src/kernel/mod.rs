//! Reads and writes the tables of the overlays in this host's kernel.
//!
//! [`OverlayTables::update`] reads the containers of this host, and writes those of the other hosts: forwarding entries, neighbour
//! entries, and the hosts from which the firewall accepts VXLAN packets. [`watch_overlays`] says when to call it again.

mod entry;
mod local;
mod notifications;
mod overlay;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use linux::Linux;
use linux::neighbour::{self, Entry, ListedEntry};
use model::errno::{ENODEV, ENOENT};
use model::{Kernel as _, KernelError, Link, Mac, Netns, Vxlan};
use netfilter::HostFirewall;
use netlink::{Netlink, Refusal};
use tracing::{info, warn};

use crate::networks::{LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use crate::wireguard::is_tunnel_address;
use entry::Change;
pub use notifications::watch_overlays;
use overlay::{Overlay, control_plane_overlay};
use plan::{Key, endpoint_entries};

/// How many changes are sent at once. The kernel's answers must fit into the socket's buffer (about 200 KiB).
const MAX_BATCH: usize = 128;

/// The kernel of the network namespace in which it is opened.
#[derive(Debug)]
pub struct OverlayTables {
    linux: Linux,
    socket: Netlink,
    firewall: HostFirewall,
    /// Until then, entries that an earlier process wrote stay, except those for `complete_hosts`.
    stale_until: Instant,
    complete_hosts: BTreeSet<IpAddr>,
    /// The other hosts of each network at the last update.
    hosts: BTreeMap<Vni, BTreeSet<IpAddr>>,
    /// The VXLAN device and the bridge of each network at the last update.
    links: BTreeMap<Vni, (u32, u32)>,
    /// The networks of other control planes at the last update.
    others: Vec<Vni>,
    /// The entries of this host's containers, as of the last update and the notifications since then. `None`: they must be read.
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
    pub networks: BTreeMap<Vni, LocalNetwork>,
    /// What the kernel has refused, one sentence each.
    pub problems: Vec<String>,
}

/// The kernel's links, addresses and entries at one time.
#[derive(Debug)]
struct Tables {
    links: Vec<Link>,
    /// The addresses of links, with the index of the link.
    addresses: Vec<(u32, IpNet)>,
    entries: Vec<ListedEntry>,
}

impl OverlayTables {
    /// Opens the netlink sockets.
    ///
    /// Entries that an earlier process wrote for a host stay for `stale_time`, or until all endpoints of the host are known
    /// ([`OverlayTables::add_complete_hosts`]). The firewall's lists of hosts that an earlier version of the agent wrote are upgraded.
    ///
    /// # Errors
    /// If no netlink socket can be opened, or the kernel refuses the upgrade.
    pub fn open(stale_time: Duration) -> Result<Self, KernelError> {
        let socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io("open a netlink socket", &error))?;
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.upgrade_overlays()?;
        Ok(Self {
            linux: Linux::open(None)?,
            socket,
            firewall,
            stale_until: Instant::now() + stale_time,
            complete_hosts: BTreeSet::new(),
            hosts: BTreeMap::new(),
            links: BTreeMap::new(),
            others: Vec::new(),
            local: None,
            senders: Vec::new(),
            generation: None,
        })
    }

    /// The index of a network's bridge, as of the last update.
    #[must_use]
    pub fn bridge(&self, vni: Vni) -> Option<u32> {
        self.links.get(&vni).map(|(_, bridge)| *bridge)
    }

    /// Tells the tunnel addresses of hosts whose endpoints are all known. [`OverlayTables::update`] deletes their stale entries.
    pub fn add_complete_hosts(&mut self, hosts: impl IntoIterator<Item = IpAddr>) {
        self.complete_hosts.extend(hosts);
    }

    /// Whether entries that an earlier process wrote for a host must stay, because its endpoints are not all known yet. `vtep`
    /// is the host's tunnel address.
    #[must_use]
    pub fn keeps_stale_entries(&self, vtep: IpAddr) -> bool {
        Instant::now() < self.stale_until && !self.complete_hosts.contains(&vtep)
    }

    /// Reads the networks of this host, and makes the entries for other hosts equal to `remote`.
    ///
    /// If another control plane, like FRR, writes the entries of a network, only the firewall is changed: it accepts VXLAN
    /// packets from the hosts that receive broadcasts.
    ///
    /// # Errors
    /// If the kernel does not list its links, addresses or entries.
    pub fn update(&mut self, remote: &BTreeMap<Vni, RemoteNetwork>) -> Result<Update, KernelError> {
        let others = self.firewall.overlays_of_other_control_planes()?;
        let is_own = |overlay: &Overlay<'_>| !others.contains(&overlay.vxlan.vni);
        let mut tables = self.read()?;
        let is_starting = Instant::now() < self.stale_until;
        let mut changes = Vec::new();
        for overlay in tables.overlays().into_iter().filter(is_own) {
            if let Some(remote) = remote.get(&overlay.vxlan.vni) {
                let earlier_hosts = self.hosts.insert(overlay.vxlan.vni, remote.vteps.clone()).unwrap_or_default();
                changes.extend(overlay.plan_changes(remote, &earlier_hosts, |vtep| self.keeps_stale_entries(vtep)));
            }
        }
        let mut problems = self.apply(&changes)?;
        if !changes.is_empty() {
            tables = self.read()?;
        }
        let overlays = tables.overlays();
        let senders = overlays.iter().map(|overlay| Senders {
            network: overlay.name.to_owned(),
            vxlan: overlay.vxlan,
            hosts: overlay.broadcast_hosts(),
        });
        // After a start, no other host is known yet. The rules of the earlier process stay.
        self.senders = senders.filter(|senders| !senders.hosts.is_empty() || !is_starting).collect();
        problems.extend(self.write_senders());
        let own = overlays.iter().filter(|overlay| is_own(overlay));
        self.links =
            own.clone().map(|overlay| (overlay.vxlan.vni, (overlay.device.index, overlay.bridge.index))).collect();
        let networks = own.map(|overlay| (overlay.vxlan.vni, overlay.local_network())).collect();
        self.local = Some(overlays.iter().flat_map(Overlay::entries_of_containers).collect());
        self.others = others;
        Ok(Update { networks, problems })
    }

    /// Writes the hosts that may send VXLAN packets again, if any rule of the firewall has changed: ADD and `cnm repair` create deleted
    /// rules without hosts. Returns one sentence for each change that the kernel has refused.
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
        let write = |Senders { network, vxlan, hosts }: &Senders| {
            self.firewall.set_vxlan_hosts(network, vxlan.port, vxlan.vni, hosts).err()
        };
        self.senders.iter().filter_map(write).map(|error| error.to_string()).collect()
    }

    /// Changes only the entries for some endpoints of other hosts, without a look at the others. `earlier` has their values at the last
    /// call, and `remote` the new ones. Returns one sentence for each change that the kernel has refused.
    ///
    /// # Errors
    /// If the kernel does not answer.
    pub fn update_endpoints(
        &mut self,
        earlier: &BTreeMap<(Vni, Mac), Option<RemoteEndpoint>>,
        remote: &BTreeMap<Vni, RemoteNetwork>,
    ) -> Result<Vec<String>, KernelError> {
        let mut changes = Vec::new();
        for ((vni, mac), earlier) in earlier {
            // A network of another control plane, or one whose devices are being created or deleted. The next update sees it.
            let Some(links) = self.links.get(vni) else { continue };
            let new = remote.get(vni).and_then(|network| network.endpoints.get(mac));
            let entries = |endpoint: Option<&RemoteEndpoint>| {
                endpoint.map(|endpoint| endpoint_entries(*links, *mac, endpoint).collect()).unwrap_or_default()
            };
            let (old, new): (Vec<_>, Vec<_>) = (entries(earlier.as_ref()), entries(new));
            let is_replaced = |(link, entry): &(u32, Entry)| {
                new.iter().any(|(other, by)| link == other && Key::from(*entry) == Key::from(*by))
            };
            changes
                .extend(old.iter().filter(|old| !is_replaced(old)).map(|(link, entry)| Change::Delete(*link, *entry)));
            let added = new.iter().filter(|new| !old.contains(new));
            changes.extend(added.map(|(link, entry)| Change::SetRemote(*link, *entry)));
        }
        self.apply(&changes)
    }

    /// Gives the overlays whose tunnel address this host does not have any more another one: that of their interface, or `own`.
    ///
    /// # Errors
    /// If the kernel does not list its links or addresses.
    pub fn replace_lost_tunnel_addresses(&mut self, own: IpAddr) -> Result<(), KernelError> {
        let links = self.linux.links(Netns::Host, 0)?;
        let overlays: Vec<(&Link, Vxlan)> = links.iter().filter_map(control_plane_overlay).collect();
        if overlays.is_empty() {
            return Ok(());
        }
        let addresses = self.linux.all_addresses(Netns::Host)?;
        let mut batch = self.socket.batch();
        for (device, vxlan) in overlays {
            if addresses.iter().any(|(_, net)| net.addr() == vxlan.local) {
                continue;
            }
            let of_interface = addresses.iter().filter(|(link, _)| *link == vxlan.underlay).map(|(_, net)| net.addr());
            // If the host has lost its only address, there is no other one yet.
            let mut candidates = of_interface.chain([own]).filter(|address| *address != vxlan.local);
            // With the address of the host, the packets of an encrypted network would be sent in clear text.
            let kind = |address: IpAddr| (address.is_ipv4(), is_tunnel_address(address));
            if let Some(address) = candidates.find(|address| kind(*address) == kind(vxlan.local)) {
                info!("{}: the tunnel address has changed from {} to {address}", device.name, vxlan.local);
                linux::set_tunnel_address(&mut batch, device.index, address);
            }
        }
        if batch.count() > 0 {
            let answers = self.socket.exchange(&batch, |_| {});
            let answers = answers.map_err(|error| KernelError::io("change tunnel addresses", &error))?;
            for refusal in answers.into_iter().filter_map(Result::err) {
                warn!("{}", refused("change a tunnel address", refusal));
            }
        }
        Ok(())
    }

    fn read(&mut self) -> Result<Tables, KernelError> {
        let entries =
            neighbour::list_all(&mut self.socket).map_err(|refusal| refused("list forwarding entries", refusal))?;
        Ok(Tables {
            links: self.linux.links(Netns::Host, 0)?,
            addresses: self.linux.all_addresses(Netns::Host)?,
            entries,
        })
    }

    /// Makes the changes, and returns one sentence for each that the kernel has refused.
    fn apply(&mut self, changes: &[Change]) -> Result<Vec<String>, KernelError> {
        let mut problems = Vec::new();
        for chunk in changes.chunks(MAX_BATCH) {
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

fn refused(what: impl Into<String>, refusal: Refusal) -> KernelError {
    KernelError::new(what, refusal.errno, refusal.message)
}
