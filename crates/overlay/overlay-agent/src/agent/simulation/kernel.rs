//! The kernel of a simulated host: its overlays, their FDB and neighbour entries, and its netlink notifications.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use agent_protocol::VXLAN_PORT;
use async_trait::async_trait;
use ipnet::IpNet;
use linux::neighbour::{self, BROADCAST, Entry, ListedEntry, Origin};
use model::{
    AttachmentId, Flood, KernelError, KernelNames, Link, LinkKind, Mac, PortFlags, RoutingRule, Vxlan, network_alias,
    network_group,
};
use nix::libc::{
    AF_BRIDGE, AF_INET, NDA_DST, NDA_LLADDR, NUD_NOARP, NUD_PERMANENT, RTM_DELLINK, RTM_DELNEIGH, RTM_NEWLINK,
    RTM_NEWNEIGH,
};
use tokio::sync::mpsc;

use super::addresses::{address, container_id, gateway, gateway_mac, mac_of, network_name, octets};
use crate::kernel::{AllowedSenders, Change, HostTables, Key, overlay_notifications};
use crate::networks::Vni;
use crate::notifications::{NotificationSocket, Notifications};
use crate::transport::lan::Inbox;

/// The kernel of a simulated host. Clones share its state.
#[derive(Debug, Clone)]
pub(in crate::agent) struct Kernel(Arc<Mutex<KernelState>>);

#[derive(Debug, Default)]
pub(in crate::agent) struct KernelState {
    /// The host's index in the simulation.
    host: usize,
    pub(super) is_on: bool,
    /// The host's underlay address, if it is not [`address`].
    pub(in crate::agent) changed_address: Option<IpAddr>,
    /// The address of the NAT router in front of the host. Only such a host has a WireGuard address.
    pub(in crate::agent) router: Option<SocketAddr>,
    /// A second address of the host, which its tunnels use. Set it before connecting the first container.
    pub(in crate::agent) second_address: Option<IpAddr>,
    /// Whether a firewall drops the packets to the VXLAN port.
    pub(in crate::agent) drops_vxlan: bool,
    /// The size of the largest packets that a switch passes to and from this host, if that is less than its MTU.
    pub(in crate::agent) path_mtu: Option<usize>,
    /// Whether the firewall lists all overlays as belonging to another control plane, so that the agent ignores them.
    pub(in crate::agent) has_foreign_overlays: bool,
    /// Whether ADD has installed the overlays' firewall rules for EVPN, and not for the agent.
    pub(in crate::agent) uses_evpn: bool,
    /// How often the agent has set or deleted an entry.
    pub(in crate::agent) writes: usize,
    /// The queues of the raw UDP sockets on which the agent receives other hosts' tests of its VXLAN port.
    pub(super) listeners: Vec<Weak<Inbox>>,
    overlays: BTreeMap<Vni, Overlay>,
    /// The interface index of the most recently created link.
    last_index: u32,
    /// The nftables generation id. When it changes, the agent rewrites the allowed VXLAN senders.
    firewall_generation: u32,
    notifications: Option<mpsc::UnboundedSender<Vec<u8>>>,
}

#[derive(Debug)]
struct Overlay {
    bridge: Link,
    device: Link,
    gateway: Option<IpNet>,
    /// The containers, by IP address.
    ports: BTreeMap<IpAddr, Container>,
    entries: HashMap<Key, ListedEntry>,
    /// The hosts from which the firewall accepts VXLAN packets.
    senders: HashSet<IpAddr>,
}

#[derive(Debug)]
struct Container {
    id: String,
    mac: Mac,
    /// The host end of the container's veth pair.
    link: Link,
}

/// The settings of an overlay's bridge and VXLAN device.
#[derive(Debug, Clone, Copy)]
pub(in crate::agent) struct OverlayLinks {
    pub(in crate::agent) port: u16,
    pub(in crate::agent) mtu: u32,
    /// The bridge's address, with the prefix length of the network's subnet.
    pub(in crate::agent) gateway: Option<IpNet>,
}

impl OverlayLinks {
    pub(in crate::agent) fn new(vni: Vni, host: usize) -> Self {
        Self { port: VXLAN_PORT, mtu: 1450, gateway: Some(gateway(vni, host)) }
    }
}

/// The state that a host stores about the other hosts of a network and their containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::agent) struct RemoteTables {
    /// The forwarding and neighbour entries.
    pub(in crate::agent) entries: HashSet<Entry>,
    /// The hosts from which the firewall accepts VXLAN packets.
    pub(in crate::agent) senders: HashSet<IpAddr>,
    /// The containers that the DNS server knows: their hosts, ids and addresses.
    pub(in crate::agent) names: HashSet<(IpAddr, String, IpAddr)>,
}

impl Kernel {
    pub(super) fn new(host: usize) -> Self {
        Self(Arc::new(Mutex::new(KernelState { host, ..KernelState::default() })))
    }

    pub(in crate::agent) fn state(&self) -> MutexGuard<'_, KernelState> {
        self.0.lock().unwrap()
    }

    pub(super) fn switch_off(&self) {
        let mut state = self.state();
        *state = KernelState { host: state.host, ..KernelState::default() };
    }

    /// Subscribes to the notifications. The previous subscription ends.
    pub(super) fn watch(&self) -> Notifications {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.state().notifications = Some(sender);
        overlay_notifications(receiver)
    }

    pub(in crate::agent) fn networks(&self) -> BTreeSet<Vni> {
        self.state().overlays.keys().copied().collect()
    }

    /// The addresses of this host's containers in a network.
    pub(in crate::agent) fn containers(&self, vni: Vni) -> Vec<IpAddr> {
        self.state().overlays.get(&vni).into_iter().flat_map(|overlay| overlay.ports.keys().copied()).collect()
    }

    /// Creates a network's bridge and VXLAN device, unless they exist.
    pub(in crate::agent) fn create_overlay(&self, vni: Vni, links: OverlayLinks) {
        self.state().create_overlay(vni, links);
    }

    /// Connects a container without asking the agent, unless the container exists or the host is switched off.
    pub(in crate::agent) fn connect(&self, vni: Vni, ip: IpAddr) {
        self.connect_with_mac(vni, ip, mac_of(ip));
    }

    pub(in crate::agent) fn connect_with_mac(&self, vni: Vni, ip: IpAddr, mac: Mac) {
        let mut state = self.state();
        if !state.is_on || state.overlays.get(&vni).is_some_and(|overlay| overlay.ports.contains_key(&ip)) {
            return;
        }
        let links = OverlayLinks::new(vni, state.host);
        state.create_overlay(vni, links);

        let name = network_name(vni);
        let id = container_id(ip);
        let bridge = state.overlays[&vni].bridge.index;
        let prefix = state.overlays[&vni].gateway.unwrap().prefix_len();
        let alias = AttachmentId::new(&name, &id, "eth0").alias(&[IpNet::new(ip, prefix).unwrap()]);
        let link = Link { master: bridge, group: network_group(&name), ..state.new_link(LinkKind::Veth, alias) };
        state.apply(Change::SetLocal(link.index, Entry::Port { mac }), Some(vni));
        state.apply(Change::SetLocal(bridge, Entry::Neighbour { ip, mac }), Some(vni));
        state.overlays.get_mut(&vni).unwrap().ports.insert(ip, Container { id, mac, link });
    }

    /// Disconnects all containers of a network, which deletes its links.
    pub(in crate::agent) fn disconnect_all(&self, vni: Vni) {
        self.containers(vni).into_iter().for_each(|ip| self.disconnect(vni, ip));
    }

    /// Disconnects a container as DEL does. If it was the network's last container, also deletes the network's links.
    pub(in crate::agent) fn disconnect(&self, vni: Vni, ip: IpAddr) {
        let mut state = self.state();
        let overlay = state.overlays.get_mut(&vni).unwrap();
        let Container { mac, link, .. } = overlay.ports.remove(&ip).unwrap();
        let bridge = overlay.bridge.index;
        let is_last = overlay.ports.is_empty();

        state.apply(Change::Delete(bridge, Entry::Neighbour { ip, mac }), Some(vni));
        state.apply(Change::Delete(link.index, Entry::Port { mac }), Some(vni));
        if is_last {
            state.overlays.remove(&vni);
        }
        state.notify(message(RTM_DELLINK, &[]));
    }

    /// Deletes the entries for other hosts, as another program may. The agent gets no notification of that.
    pub(in crate::agent) fn flush_entries(&self) {
        for overlay in self.state().overlays.values_mut() {
            overlay.entries.retain(|_, listed| !listed.is_external());
        }
    }

    /// Empties the firewall's lists of allowed VXLAN senders, as happens when `cnm repair` recreates deleted rules.
    pub(in crate::agent) fn reset_firewall(&self) {
        let mut state = self.state();
        state.overlays.values_mut().for_each(|overlay| overlay.senders.clear());
        state.firewall_generation += 1;
    }

    /// Returns the FDB entries, neighbour entries and allowed VXLAN senders that the agent has written for a network.
    pub(super) fn remote_tables(&self, vni: Vni) -> RemoteTables {
        let overlay = &self.state().overlays[&vni];
        let entries = overlay.entries.values().filter(|listed| listed.is_external()).map(|listed| listed.entry);
        RemoteTables { entries: entries.collect(), senders: overlay.senders.clone(), names: HashSet::new() }
    }

    /// Adds to `tables` what the network's other hosts must store to reach this host and its containers.
    pub(super) fn add_own_endpoints(&self, vni: Vni, tables: &mut RemoteTables) {
        let state = self.state();
        let (Some(overlay), vtep) = (state.overlays.get(&vni), state.vtep()) else { return };
        tables.senders.insert(vtep);
        tables.entries.insert(Entry::Tunnel { mac: BROADCAST, vtep });
        tables.names.extend(overlay.ports.iter().map(|(ip, container)| (vtep, container.id.clone(), *ip)));
        let containers = overlay.ports.iter().map(|(ip, container)| (*ip, container.mac));
        for (ip, mac) in containers.chain(overlay.gateway.map(|gateway| (gateway.addr(), gateway_mac(state.host)))) {
            tables.entries.extend([Entry::Tunnel { mac, vtep }, Entry::Port { mac }, Entry::Neighbour { ip, mac }]);
        }
    }
}

impl KernelState {
    pub(super) fn address(&self) -> IpAddr {
        self.changed_address.unwrap_or_else(|| address(self.host))
    }

    pub(super) fn vtep(&self) -> IpAddr {
        self.second_address.unwrap_or_else(|| self.address())
    }

    /// Whether the host has an address in the overlay `vni`, or with `None` in the underlay.
    pub(super) fn has_address(&self, vni: Option<Vni>, ip: IpAddr) -> bool {
        match vni {
            Some(vni) => {
                self.overlays.get(&vni).and_then(|overlay| overlay.gateway).is_some_and(|net| net.addr() == ip)
            }
            None => ip == self.address() || ip == self.vtep(),
        }
    }

    /// Returns the network of a bridge, or of one of its ports.
    pub(super) fn network_of(&self, link: u32) -> Option<Vni> {
        let has_link = |overlay: &Overlay| overlay.links().any(|other| other.index == link);
        self.overlays.iter().find(|(_, overlay)| has_link(overlay)).map(|(vni, _)| *vni)
    }

    /// Whether this host has an FDB entry for the gateway of `host`, and accepts VXLAN packets from that host's tunnel
    /// address `vtep`.
    pub(super) fn exchanges_with(&self, vni: Vni, host: usize, vtep: IpAddr) -> bool {
        let tunnel = Entry::Tunnel { mac: gateway_mac(host), vtep };
        if self.drops_vxlan {
            return false;
        }
        let Some(overlay) = self.overlays.get(&vni) else { return false };
        overlay.senders.contains(&vtep)
            && overlay.entries.get(&tunnel.into()).is_some_and(|listed| listed.entry == tunnel)
    }

    fn create_overlay(&mut self, vni: Vni, OverlayLinks { port, mtu, gateway }: OverlayLinks) {
        if self.overlays.contains_key(&vni) {
            return;
        }
        let alias = network_alias(&network_name(vni));
        let local = self.vtep();
        let bridge = self.new_link(LinkKind::Bridge { vlan_filtering: false }, alias.clone());
        let bridge = Link { mac: Some(gateway_mac(self.host)), ..bridge };

        let vxlan = Vxlan { vni, port, local, group: None, underlay: 0, learning: false };
        let port = Some(PortFlags { flood: Flood::Multicast, ..PortFlags::default() });
        let device = Link { master: bridge.index, port, mtu, ..self.new_link(LinkKind::Vxlan(vxlan), alias) };

        let (ports, entries, senders) = Default::default();
        self.overlays.insert(vni, Overlay { bridge, device, gateway, ports, entries, senders });
        self.firewall_generation += 1;
    }

    fn new_link(&mut self, kind: LinkKind, alias: String) -> Link {
        self.last_index += 1;
        self.notify(message(RTM_NEWLINK, &[]));
        Link { index: self.last_index, kind, alias, mtu: 1450, up: true, ..Link::default() }
    }

    /// Changes an FDB or neighbour entry of the network `vni`. Does nothing if `vni` is `None`, which means that the
    /// entry's link does not exist.
    fn apply(&mut self, change: Change, vni: Option<Vni>) {
        let Some(overlay) = vni.and_then(|vni| self.overlays.get_mut(&vni)) else { return };
        let (kind, listed) = match change {
            Change::SetRemote(link, entry) | Change::SetLocal(link, entry) => {
                let origin = if matches!(change, Change::SetRemote(..)) { Origin::ControlPlane } else { Origin::Local };
                let created = entry_message(RTM_NEWNEIGH, link, entry, origin);
                let listed = neighbour::parse_notification(&netlink::messages(&created).next().unwrap()).unwrap().entry;
                overlay.entries.insert(entry.into(), listed);
                (RTM_NEWNEIGH, listed)
            }
            Change::Delete(link, entry) => {
                let Some(&listed) = overlay.entries.get(&entry.into()).filter(|old| old.link == link) else { return };
                overlay.entries.remove(&entry.into());
                (RTM_DELNEIGH, listed)
            }
        };
        // Notify only about local entries: the real agent's socket filter drops notifications about remote entries.
        if !listed.is_external() {
            self.notify(entry_message(kind, listed.link, listed.entry, Origin::Local));
        }
    }

    fn notify(&self, datagram: Vec<u8>) {
        // Ignore the error: it only means that the agent is not running.
        let _ = self.notifications.as_ref().map(|agent| agent.send(datagram));
    }
}

impl Overlay {
    fn links(&self) -> impl Iterator<Item = &Link> {
        [&self.device, &self.bridge].into_iter().chain(self.ports.values().map(|container| &container.link))
    }
}

/// Returns a netlink message: a 16-byte `nlmsghdr` with zero flags, sequence number and port id, then `payload`.
fn message(kind: u16, payload: &[u8]) -> Vec<u8> {
    [&(16 + payload.len() as u32).to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10], payload].concat()
}

/// Encodes the notification about a static FDB or neighbour entry: a `struct ndmsg`, the attribute `NDA_LLADDR`, and
/// `NDA_DST` if the entry has an IP address. `kind` is `RTM_NEWNEIGH` or `RTM_DELNEIGH`.
fn entry_message(kind: u16, link: u32, entry: Entry, origin: Origin) -> Vec<u8> {
    const NTF_EXT_LEARNED: u8 = 0x10;
    let is_external = matches!(origin, Origin::ControlPlane);
    let (family, state, mac, ip) = match entry {
        Entry::Tunnel { mac, vtep } => (AF_BRIDGE, NUD_NOARP, mac, Some(vtep)),
        Entry::Port { mac } => (AF_BRIDGE, NUD_NOARP, mac, None),
        Entry::Neighbour { ip, mac } => (AF_INET, if is_external { NUD_NOARP } else { NUD_PERMANENT }, mac, Some(ip)),
    };
    let flags = if is_external { NTF_EXT_LEARNED } else { 0 };

    let mut payload = [&[family as u8, 0, 0, 0][..], &link.to_ne_bytes(), &state.to_ne_bytes(), &[flags, 0]].concat();
    payload.extend([&10_u16.to_ne_bytes()[..], &NDA_LLADDR.to_ne_bytes(), &mac.0, &[0, 0]].concat());
    if let Some(ip) = ip {
        payload.extend([&8_u16.to_ne_bytes()[..], &NDA_DST.to_ne_bytes(), &octets(ip)].concat());
    }
    message(kind, &payload)
}

impl HostTables for Kernel {
    fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        Ok(self.state().overlays.values().flat_map(Overlay::links).cloned().collect())
    }

    fn addresses(&mut self) -> Result<Vec<(u32, IpNet)>, KernelError> {
        let state = self.state();
        let gateways = state.overlays.values().filter_map(|overlay| Some((overlay.bridge.index, overlay.gateway?)));
        // The simulation has no underlay link, so the tunnel address gets an unused interface index.
        Ok(gateways.chain([(u32::MAX, state.vtep().into())]).collect())
    }

    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError> {
        Ok(Vec::new())
    }

    fn entries(&mut self) -> Result<Vec<ListedEntry>, KernelError> {
        Ok(self.state().overlays.values().flat_map(|overlay| overlay.entries.values().copied()).collect())
    }

    fn apply(&mut self, changes: &[Change]) -> Result<Vec<String>, KernelError> {
        let mut state = self.state();
        state.writes += changes.len();
        for &change in changes {
            let (Change::SetRemote(link, _) | Change::SetLocal(link, _) | Change::Delete(link, _)) = change;
            let vni = state.network_of(link);
            state.apply(change, vni);
        }
        Ok(Vec::new())
    }

    fn set_tunnel_address(&mut self, _: u32, address: IpAddr) -> Result<(), KernelError> {
        panic!("a simulated host keeps its tunnel address, but a tunnel gets {address}")
    }

    fn foreign_overlays(&mut self) -> Result<Vec<Vni>, KernelError> {
        let state = self.state();
        Ok(if state.has_foreign_overlays { state.overlays.keys().copied().collect() } else { Vec::new() })
    }

    fn is_agent_overlay(&self, _: &str) -> bool {
        !self.state().uses_evpn
    }

    fn firewall_generation(&mut self) -> Option<u32> {
        Some(self.state().firewall_generation)
    }

    fn set_senders(&mut self, AllowedSenders { vxlan, hosts, .. }: &AllowedSenders) -> Result<(), KernelError> {
        if let Some(overlay) = self.state().overlays.get_mut(&vxlan.vni) {
            overlay.senders = hosts.iter().copied().collect();
        }
        Ok(())
    }
}

#[async_trait]
impl NotificationSocket for mpsc::UnboundedReceiver<Vec<u8>> {
    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.recv().await.ok_or(io::ErrorKind::NotConnected)?)
    }
}

impl RemoteTables {
    /// Describes one entry, sender or name that is missing or stale compared with `expected`.
    pub(super) fn difference(&self, expected: &Self) -> Option<String> {
        fn compare<T: Debug + Eq + Hash>(what: &str, actual: &HashSet<T>, expected: &HashSet<T>) -> Option<String> {
            let missing = expected.difference(actual).next().map(|item| format!("missing {what} {item:?}"));
            missing.or_else(|| actual.difference(expected).next().map(|item| format!("stale {what} {item:?}")))
        }
        compare("entry", &self.entries, &expected.entries)
            .or_else(|| compare("sender", &self.senders, &expected.senders))
            .or_else(|| compare("name", &self.names, &expected.names))
    }
}
