//! Reads and writes the forwarding (FDB) and neighbour tables of the overlays in this host's kernel.
//!
//! [`OverlayTables::update`] does three things:
//!
//! - It reads this host's endpoints from the kernel.
//! - It writes the FDB and neighbour entries that lead to the other hosts' endpoints.
//! - It tells the firewall which hosts (the senders) may send VXLAN packets to this host.
//!
//! Two cheaper methods handle only changed containers: `update_local` for this host's containers, and
//! `update_endpoints` for the other hosts' containers. [`watch_overlays`] delivers netlink notifications, from which
//! the agent learns that an update is needed.
//!
//! The entries stay in the kernel when the agent restarts, but the new agent process learns the other hosts' endpoints
//! only gradually. So during a *grace period* after the start, `update` keeps a host's old entries until that host's
//! full list of endpoints has arrived.

mod entry;
mod host_tables;
mod local;
mod notifications;
mod overlay;
mod plan;
mod tunnel_addresses;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use linux::neighbour::ListedEntry;
use model::KernelError;
use tokio::time::Instant;

use crate::networks::{EndpointChanges, LocalNetworks, RemoteNetworks, Vni};
use crate::notifications::Received;
pub(crate) use entry::{Change, Key};
use host_tables::KernelTables;
pub(crate) use host_tables::{AllowedSenders, HostTables};
#[cfg(test)]
pub(crate) use notifications::overlay_notifications;
pub use notifications::watch_overlays;
use overlay::{Devices, Overlay, Tables};
use plan::endpoint_entries;
pub(crate) use tunnel_addresses::{TunnelAddresses, TunnelOptions};

/// The forwarding and neighbour tables of the overlays on a host.
#[derive(Debug)]
pub struct OverlayTables {
    host: Box<dyn HostTables>,
    /// The end of the grace period after the agent's start.
    grace_period_end: Instant,
    /// The tunnel addresses for which the kernel had entries at the first update. The grace period applies only to
    /// these hosts: gossip also brings a new agent process the states of dead hosts and of hosts' earlier addresses,
    /// and the entries for those must go as soon as a ping fails.
    inherited_hosts: Option<BTreeSet<IpAddr>>,
    /// The tunnel addresses of the hosts whose full list of endpoints has arrived.
    complete_hosts: BTreeSet<IpAddr>,
    /// The tunnel addresses of each network's other hosts at the last update.
    remote_vteps: BTreeMap<Vni, BTreeSet<IpAddr>>,
    /// The VXLAN device and the bridge of each network at the last update.
    devices: BTreeMap<Vni, Devices>,
    /// The networks whose FDB and neighbour entries are written by another control plane, such as FRR. cnm's nftables
    /// table lists which networks these are, and `update` reads the list from there.
    foreign_networks: Vec<Vni>,
    /// The networks that are known to be managed by this agent, because ADD or `cnm network create` has reported them
    /// to it.
    ///
    /// The firewall's own list of the EVPN networks is lost when another program flushes the firewall, so
    /// [`AllowedSenders::uses_agent`] comes from this list.
    pub(crate) claimed_networks: Vec<Vni>,
    /// The cached FDB and neighbour entries of local containers. `None` if they must be read from the kernel again.
    local_entries: Option<Vec<ListedEntry>>,
    /// The hosts from which the firewall accepts VXLAN packets in each network, as of the last update.
    senders: Vec<AllowedSenders>,
    /// The nftables generation id that [`OverlayTables::restore_senders`] saw last.
    firewall_generation: Option<u32>,
}

/// The result of [`OverlayTables::update`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// This host's networks, except the networks that another control plane manages.
    pub networks: LocalNetworks,
    /// One error message for each change that the kernel has refused.
    pub problems: Vec<String>,
}

impl OverlayTables {
    /// Opens the netlink sockets in the current network namespace.
    /// The previous agent process's entries are kept for at most `grace_period`.
    ///
    /// # Errors
    /// If no netlink socket can be opened, or the kernel refuses the upgrade of the rules.
    pub fn open(grace_period: Duration) -> Result<Self, KernelError> {
        Ok(Self::new(Box::new(KernelTables::open()?), grace_period))
    }

    /// Creates an `OverlayTables` that accesses the kernel through `host`.
    pub(crate) fn new(host: Box<dyn HostTables>, grace_period: Duration) -> Self {
        Self {
            host,
            grace_period_end: Instant::now() + grace_period,
            inherited_hosts: None,
            complete_hosts: BTreeSet::new(),
            remote_vteps: BTreeMap::new(),
            devices: BTreeMap::new(),
            foreign_networks: Vec::new(),
            claimed_networks: Vec::new(),
            local_entries: None,
            senders: Vec::new(),
            firewall_generation: None,
        }
    }

    /// Returns the index of a network's bridge, as of the last update.
    #[must_use]
    pub fn bridge(&self, vni: Vni) -> Option<u32> {
        self.devices.get(&vni).map(|devices| devices.bridge)
    }

    /// Notes that the agent has received the full list of endpoints from each of `hosts`, which are tunnel addresses.
    pub fn add_complete_hosts(&mut self, hosts: impl IntoIterator<Item = IpAddr>) {
        self.complete_hosts.extend(hosts);
    }

    /// Whether to keep the kernel entries that the previous agent process wrote for the host with the tunnel address
    /// `vtep`.
    #[must_use]
    pub fn keeps_stale_entries(&self, vtep: IpAddr) -> bool {
        let is_inherited = self.inherited_hosts.as_ref().is_none_or(|hosts| hosts.contains(&vtep));
        self.is_starting() && is_inherited && !self.complete_hosts.contains(&vtep)
    }

    /// Whether the agent is in the grace period after its start.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        Instant::now() < self.grace_period_end
    }

    /// Reads this host's overlays from the kernel, and updates their FDB and neighbour entries to match `remote`.
    ///
    /// Then tells the firewall which hosts may send VXLAN packets in each overlay. These are the hosts that the
    /// overlay's FDB lists as destinations for broadcasts.
    ///
    /// If another control plane manages an overlay, this function leaves the overlay's entries alone, and updates only
    /// the firewall.
    pub fn update(&mut self, remote: &RemoteNetworks) -> Result<Update, KernelError> {
        self.foreign_networks = self.host.foreign_overlays()?;
        let mut tables = self.read_all()?;
        self.inherited_hosts.get_or_insert_with(|| tables.tunnel_destinations());

        let mut changes = Vec::new();
        for overlay in tables.overlays() {
            let vni = overlay.vxlan.vni;
            if let Some(remote) = remote.get(&vni)
                && !self.foreign_networks.contains(&vni)
            {
                let previous_hosts = self.remote_vteps.insert(vni, remote.vteps.clone()).unwrap_or_default();
                changes.extend(overlay.plan_changes(remote, &previous_hosts, |vtep| self.keeps_stale_entries(vtep)));
            }
        }

        let mut problems = self.host.apply(&changes)?;
        if !changes.is_empty() {
            tables = self.read_all()?;
        }

        let overlays = tables.overlays();
        let senders = overlays.iter().map(|overlay| AllowedSenders {
            network: overlay.name.to_owned(),
            vxlan: overlay.vxlan,
            hosts: overlay.broadcast_hosts(),
            uses_agent: self.claimed_networks.contains(&overlay.vxlan.vni),
        });
        self.senders = senders.collect();
        problems.extend(self.write_senders());

        let managed = overlays.iter().filter(|overlay| !self.foreign_networks.contains(&overlay.vxlan.vni));
        self.devices = managed.clone().map(|overlay| (overlay.vxlan.vni, overlay.devices())).collect();
        self.local_entries = Some(overlays.iter().flat_map(Overlay::entries_of_containers).collect());
        Ok(Update { networks: managed.map(|overlay| (overlay.vxlan.vni, overlay.local_network())).collect(), problems })
    }

    /// Returns this host's networks with their current containers. This is cheaper than [`OverlayTables::update`]:
    /// instead of dumping the kernel's FDB and neighbour tables, it applies the netlink notifications in `received` to
    /// the cached entries.
    ///
    /// Returns `None` if the caller must call [`OverlayTables::update`] instead. That is the case, for example, if
    /// notifications were lost, or if something other than local containers has changed.
    pub fn update_local(
        &mut self,
        received: &Received,
        remote: &RemoteNetworks,
    ) -> Result<Option<LocalNetworks>, KernelError> {
        let Some(entries) = self.local_entries.take() else { return Ok(None) };
        if received.lost {
            return Ok(None);
        }

        let mut tables = self.read_links(entries)?;
        if !local::apply_notifications(&mut tables, received, &self.devices, remote) {
            return Ok(None);
        }

        let mut managed = tables.overlays();
        managed.retain(|overlay| !self.foreign_networks.contains(&overlay.vxlan.vni));
        let devices: BTreeMap<Vni, Devices> =
            managed.iter().map(|overlay| (overlay.vxlan.vni, overlay.devices())).collect();
        if devices != self.devices || !managed.iter().all(Overlay::has_all_entries) {
            return Ok(None);
        }

        let networks = managed.iter().map(|overlay| (overlay.vxlan.vni, overlay.local_network())).collect();
        self.local_entries = Some(tables.entries);
        Ok(Some(networks))
    }

    /// Restores the nftables rules and sets that accept VXLAN packets only from an overlay's hosts. Does nothing if the
    /// ruleset has not changed since the previous call. Returns an error message for each change that the kernel has
    /// refused.
    ///
    /// The agent calls this function periodically, instead of subscribing to nftables events. A subscription would slow
    /// down kube-proxy, because the kernel would then send a notification for each of kube-proxy's rules.
    pub fn restore_senders(&mut self) -> Vec<String> {
        if self.senders.is_empty() {
            return Vec::new();
        }
        let firewall_generation = self.host.firewall_generation();
        if firewall_generation == self.firewall_generation {
            return Vec::new();
        }
        self.firewall_generation = firewall_generation;
        self.write_senders()
    }

    /// Returns the names of the overlays whose firewall rules show that they use this agent. After a flush of the
    /// firewall, [`OverlayTables::update`] returns EVPN networks, too.
    pub(crate) fn agent_overlays(&self) -> Vec<String> {
        let names = self.senders.iter().map(|senders| &senders.network);
        names.filter(|name| self.host.is_agent_overlay(name)).cloned().collect()
    }

    fn write_senders(&mut self) -> Vec<String> {
        let errors = self.senders.iter().filter_map(|senders| self.host.set_senders(senders).err());
        errors.map(|error| error.to_string()).collect()
    }

    /// Updates the FDB and neighbour entries after some containers on other hosts have changed, without reading the
    /// kernel's tables. `endpoints` has these containers' previous state, and `remote` has their current state.
    ///
    /// Returns one error message for each change that the kernel has refused.
    pub fn update_endpoints(
        &mut self,
        endpoints: &EndpointChanges,
        remote: &RemoteNetworks,
    ) -> Result<Vec<String>, KernelError> {
        let mut changes = Vec::new();
        for ((vni, mac), previous) in endpoints {
            // Skip a network that is not in `self.devices`. Either another control plane manages that network, or its
            // devices are just being created or deleted. In the second case, the next call of `update` handles it.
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
        self.host.apply(&changes)
    }

    fn read_all(&mut self) -> Result<Tables, KernelError> {
        let entries = self.host.entries()?;
        self.read_links(entries)
    }

    /// Reads the links, addresses and routing rules, and combines them with the given FDB and neighbour `entries`.
    fn read_links(&mut self, entries: Vec<ListedEntry>) -> Result<Tables, KernelError> {
        Ok(Tables { links: self.host.links()?, addresses: self.host.addresses()?, rules: self.host.rules()?, entries })
    }
}
