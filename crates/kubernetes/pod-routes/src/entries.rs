//! Computes and installs the routes, neighbours, FDB entries and WireGuard peers that lead to the pods of other
//! Kubernetes nodes.
//!
//! A peer's *gateway address* is the first address of its `podCIDR`. The crate's documentation shows the entries for
//! one peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use linux::Linux;
use linux::routing_table::RoutingTable;
use model::interface::first_address;
use model::{Change, FdbEntry, Kernel, LinkName, Mac, Neighbour, Netns, Route};
use pod_tables::pod_table::PodElements;
use wireguard::{PeerChange, PublicKey, WireGuard};

use crate::device::{self, WIREGUARD_DEVICE};
use crate::node::Mode;
use crate::peer::{Path, Peer};

/// The metric that marks a route as cnm's.
const METRIC: u32 = 24_500;
/// The metric of cnm's routes of type `unreachable`. They apply only if the subnet has no working route.
const UNREACHABLE_METRIC: u32 = METRIC + 1;
/// The link index of a route that leaves by no link, such as `unreachable` or `blackhole`.
pub(crate) const NO_LINK: u32 = 0;

/// Whether cnm has created this route of the main table.
fn is_cnm_route(route: &Route) -> bool {
    let own_metric = if route.link == NO_LINK { UNREACHABLE_METRIC } else { METRIC };
    route.priority == own_metric
}

/// Returns the other nodes' `podCIDRs` to which this node has a route.
pub fn routed_pod_cidrs() -> anyhow::Result<Vec<IpNet>> {
    let routes = RoutingTable::open()?.main_routes()?;
    Ok(routes.iter().filter(|route| route.link != NO_LINK && is_cnm_route(route)).map(|route| route.dst).collect())
}

/// Whether `route` belongs to another program, and wins against cnm's route to `pod_cidr`.
pub(crate) fn overrides_pod_route(route: &Route, pod_cidr: IpNet) -> bool {
    if is_cnm_route(route) || !pod_cidr.contains(&route.dst) {
        return false;
    }
    let is_more_specific = route.dst != pod_cidr;
    is_more_specific || route.priority < METRIC
}

/// The indexes of the links by which packets to other nodes leave, and the mode of the tunnel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Links {
    pub(crate) mode: Mode,
    pub(crate) tunnel: u32,
    pub(crate) uplink: u32,
}

/// cnm's route to a `podCIDR`. With neither a gateway nor a link, the route has the type `unreachable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PodRoute {
    subnet: IpNet,
    gateway: Option<IpAddr>,
    link: u32,
}

impl PodRoute {
    fn to_kernel(self, tunnel: u32) -> Route {
        let Self { subnet, gateway, link } = self;
        let priority = if gateway.is_none() && link == NO_LINK { UNREACHABLE_METRIC } else { METRIC };
        // In a route through the VXLAN device, the gateway is the peer's gateway address. That address is in no subnet
        // of the device, so the kernel accepts the route only with `onlink`.
        let onlink = gateway.is_some() && link == tunnel;
        Route { link, onlink, priority, ..Route::new(subnet, gateway) }
    }
}

/// The settings of the WireGuard peer for another node.
#[derive(Debug, PartialEq)]
struct WireguardPeer {
    endpoint: Option<SocketAddr>,
    allowed_ips: BTreeSet<IpNet>,
}

/// The routes, neighbours, FDB entries, WireGuard peers and nftables set elements for reaching other nodes' pods.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    routes: BTreeSet<PodRoute>,
    /// The neighbour entries of the VXLAN device: the MAC address for each peer's gateway address.
    neighbours: BTreeMap<IpAddr, Mac>,
    /// The FDB: maps the MAC address of each node's VXLAN device to that node's underlay address.
    fdb: BTreeMap<[u8; 6], IpAddr>,
    wireguard_peers: BTreeMap<PublicKey, WireguardPeer>,
    /// The elements of the nftables sets: the nodes' addresses, and the `podCIDRs` that are routed without a tunnel.
    /// `PodTable` reads and writes them.
    pub(crate) elements: PodElements,
}

impl Entries {
    /// Computes the routes and other kernel entries that this node needs to reach the pods of the nodes in `peers`.
    pub(crate) fn for_peers<'a>(links: Links, peers: impl IntoIterator<Item = &'a Peer>) -> Self {
        let mut entries = Self::default();
        for peer in peers {
            entries.elements.nodes.extend(peer.node_addresses());
            for (subnet, path) in &peer.routes {
                entries.add_path(links, peer, *subnet, *path);
                if peer.must_use_vxlan {
                    entries.elements.tunnelled.insert(*subnet);
                }
            }
        }
        entries
    }

    /// Adds the entries that lead to `subnet`, a `podCIDR` of `peer`.
    fn add_path(&mut self, links: Links, peer: &Peer, subnet: IpNet, path: Path) {
        let (Some(node_address), Some(gateway)) = (peer.address, first_address(subnet)) else {
            self.add_unreachable_route(subnet);
            return;
        };

        let (gateway, link) = match (path, peer.public_key) {
            (Path::Unreachable, _) => (None, NO_LINK),
            (Path::Direct(address), _) => {
                self.elements.direct.insert(subnet);
                (Some(address), links.uplink)
            }
            (Path::Tunnel, Some(key)) if links.mode == Mode::Wireguard => {
                let endpoint = Some(SocketAddr::new(node_address, peer.port));
                let new_peer = WireguardPeer { endpoint, allowed_ips: BTreeSet::new() };
                self.wireguard_peers.entry(key).or_insert(new_peer).allowed_ips.insert(subnet);
                // If the WireGuard device is deleted, its routes disappear. This fallback route then keeps the packets
                // from leaving unencrypted by the default route.
                self.add_unreachable_route(subnet);
                (None, links.tunnel)
            }
            (Path::Tunnel, _) => {
                self.fdb.insert(peer.mac.0, node_address);
                self.neighbours.insert(gateway, peer.mac);
                (Some(gateway), links.tunnel)
            }
        };
        self.routes.insert(PodRoute { subnet, gateway, link });
    }

    /// Adds a route of type `unreachable`, so that packets to `subnet` never take the default route.
    pub(crate) fn add_unreachable_route(&mut self, subnet: IpNet) {
        self.routes.insert(PodRoute { subnet, gateway: None, link: NO_LINK });
    }

    /// Picks cnm's routes from the routes of the main table.
    pub(crate) fn from_routes(main_routes: &[Route]) -> Self {
        let routes = main_routes.iter().filter(|route| is_cnm_route(route));
        let routes = routes.map(|route| PodRoute { subnet: route.dst, gateway: route.gateway, link: route.link });
        Self { routes: routes.collect(), ..Self::default() }
    }

    /// Reads the tunnel's WireGuard peers, or its neighbours and FDB entries, and picks cnm's routes from
    /// `main_routes`. Does not read the nftables sets.
    pub(crate) fn read(kernel: &mut Linux, links: Links, main_routes: &[Route]) -> anyhow::Result<Self> {
        let mut entries = Self::from_routes(main_routes);
        if links.mode == Mode::Wireguard {
            for (key, peer) in WireGuard::open()?.read(WIREGUARD_DEVICE)?.peers {
                let peer = WireguardPeer { endpoint: peer.endpoint, allowed_ips: peer.addresses };
                entries.wireguard_peers.insert(key, peer);
            }
        } else {
            let neighbours = kernel.neighbours(Netns::Host, links.tunnel)?.into_iter();
            entries.neighbours = neighbours.map(|Neighbour { ip, mac }| (ip, mac)).collect();
            let fdb = kernel.fdb(Netns::Host, links.tunnel)?.into_iter();
            entries.fdb = fdb.filter_map(|FdbEntry { mac, vtep }| Some((mac.0, vtep?))).collect();
        }
        Ok(entries)
    }

    /// Replaces the kernel's current entries (`self`) with `new`, and returns the number of changes. Only the entries
    /// that differ are changed. Does not update the nftables sets.
    pub(crate) fn replace(&self, kernel: &mut Linux, tunnel: u32, new: &Self) -> anyhow::Result<usize> {
        let peer_changes = self.plan_wireguard_changes(new);
        if !peer_changes.is_empty() {
            WireGuard::open()?.change_peers(WIREGUARD_DEVICE, &peer_changes)?;
        }
        let routing_changes = device::apply(kernel, &self.plan_routing_changes(tunnel, new))?;
        Ok(peer_changes.len() + routing_changes)
    }

    fn plan_wireguard_changes(&self, new: &Self) -> Vec<(PublicKey, PeerChange)> {
        let mut changes = Vec::new();
        for (key, _) in removed(&self.wireguard_peers, &new.wireguard_peers) {
            changes.push((*key, PeerChange { remove: true, ..PeerChange::default() }));
        }
        for (key, peer) in changed(&self.wireguard_peers, &new.wireguard_peers) {
            let addresses = Some(peer.allowed_ips.clone());
            changes.push((*key, PeerChange { endpoint: peer.endpoint, addresses, ..PeerChange::default() }));
        }
        changes
    }

    /// Returns the changes that turn the routes, neighbours and FDB entries of `self` into the ones in `new`. The
    /// changes are ordered so that a route never exists without its neighbour and its FDB entry.
    fn plan_routing_changes(&self, tunnel: u32, new: &Self) -> Vec<Change> {
        let link = LinkName::Index(tunnel);
        let mut changes = Vec::new();
        for (&mac, &vtep) in changed(&self.fdb, &new.fdb) {
            changes.push(Change::SetFdb(link.clone(), FdbEntry { mac: Mac(mac), vtep: Some(vtep) }));
        }
        for (&ip, &mac) in changed(&self.neighbours, &new.neighbours) {
            changes.push(Change::SetNeighbour(link.clone(), Neighbour { ip, mac }));
        }

        // Linux 6 refuses an IPv6 `onlink` gateway while a route leads to it by another link. So a direct route must
        // go before the tunnel's route can replace it.
        let added = Vec::from_iter(new.routes.difference(&self.routes).map(|route| route.to_kernel(tunnel)));
        let onlink_subnets = BTreeSet::from_iter(added.iter().filter(|route| route.onlink).map(|route| route.dst));
        let outdated = self.routes.difference(&new.routes).map(|route| route.to_kernel(tunnel));
        let (blocking, outdated): (Vec<_>, Vec<_>) = outdated.partition(|route| {
            route.dst.addr().is_ipv6() && route.link != NO_LINK && onlink_subnets.contains(&route.dst)
        });
        changes.extend(blocking.into_iter().map(Change::DeleteRoute));
        changes.extend(added.into_iter().map(Change::AddRoute));
        changes.extend(outdated.into_iter().map(Change::DeleteRoute));

        for (&ip, &mac) in removed(&self.neighbours, &new.neighbours) {
            changes.push(Change::DeleteNeighbour(link.clone(), Neighbour { ip, mac }));
        }
        for (&mac, &vtep) in removed(&self.fdb, &new.fdb) {
            changes.push(Change::DeleteFdb(link.clone(), FdbEntry { mac: Mac(mac), vtep: Some(vtep) }));
        }
        changes
    }
}

/// Returns the entries of `new` that are missing or different in `old`.
fn changed<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    new.iter().filter(|(key, value)| old.get(key) != Some(value))
}

/// Returns the entries of `old` whose key is missing in `new`.
fn removed<'a, K: Ord, V>(old: &'a BTreeMap<K, V>, new: &'a BTreeMap<K, V>) -> impl Iterator<Item = (&'a K, &'a V)> {
    old.iter().filter(|(key, _)| !new.contains_key(key))
}
