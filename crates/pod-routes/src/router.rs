//! Keeps the kernel equal to what the nodes need.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, ensure};
use ipnet::IpNet;
use linux::Linux;
use linux::routing_table::RoutingTable;
use model::{Family, Kernel, LinkName, Netns, Route};
use netfilter::pod_table::{PodRules, PodTable, VxlanEndpoint};

use crate::accept;
use crate::device::{self, Uplink, VNI, VXLAN, WIREGUARD};
use crate::entries::{Entries, Links, overrides_pod_route};
use crate::node::{Advertisement, Mode, Node, Nodes};
use crate::peer::{Path, Peer, mac_of};
use crate::status::{self, Finding, Status};

/// What the operator has chosen.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The name of this node.
    pub node: String,
    /// Any mode except the overlay.
    pub mode: Mode,
    /// The MTU of the pods. `None`: the largest that fits into the tunnel.
    pub mtu: Option<u32>,
    /// The subnets that see the addresses of pods.
    pub unmasqueraded: Vec<IpNet>,
}

/// The routes of a node, in the network namespace of the calling thread.
#[derive(Debug)]
pub struct Router {
    settings: Settings,
    nodes: Nodes,
    table: PodTable,
    wiring: Option<Wiring>,
    changes: usize,
}

/// What the kernel has.
#[derive(Debug)]
pub struct Wiring {
    /// The `podCIDRs` of this node.
    pub pod_cidrs: Vec<IpNet>,
    /// The MTU of its pods.
    pub mtu: u32,
    /// What the other nodes must know.
    pub advertisement: Advertisement,
    /// The other nodes with cnm, by name.
    pub peers: BTreeMap<String, Peer>,
    links: Links,
    summary: Summary,
}

/// What the firewall rules need to know of all peers.
#[derive(Debug, PartialEq)]
struct Summary {
    direct_masks: BTreeSet<IpNet>,
    has_tunnel: bool,
    accepted: Vec<IpNet>,
}

impl Summary {
    fn of(own: &[IpNet], peers: &BTreeMap<String, Peer>) -> Self {
        let routes = || peers.values().flat_map(|peer| &peer.routes);
        let mut direct_masks = BTreeSet::new();
        for (subnet, _) in routes().filter(|(_, path)| matches!(path, Path::Direct(_))) {
            direct_masks.insert(IpNet::new_assert(subnet.netmask(), subnet.prefix_len()));
        }
        let accepted = accept::cover(own.iter().copied().chain(routes().map(|(subnet, _)| *subnet)));
        Self { direct_masks, has_tunnel: routes().any(|(_, path)| *path == Path::Tunnel), accepted }
    }
}

impl Router {
    /// Changes nothing yet.
    ///
    /// # Errors
    /// If the kernel has no nf_tables.
    pub fn new(settings: Settings, nodes: Nodes) -> anyhow::Result<Self> {
        Ok(Self { settings, nodes, table: PodTable::open()?, wiring: None, changes: 0 })
    }

    /// All nodes.
    #[must_use]
    pub const fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// `None` until [`Router::synchronize`] has succeeded with the current nodes.
    #[must_use]
    pub const fn wiring(&self) -> Option<&Wiring> {
        self.wiring.as_ref()
    }

    /// How many objects of the kernel it has changed.
    #[must_use]
    pub const fn changes(&self) -> usize {
        self.changes
    }

    /// Replaces the mode. [`Router::synchronize`] must follow.
    pub fn set_mode(&mut self, mode: Mode) {
        (self.settings.mode, self.wiring) = (mode, None);
    }

    /// Replaces all nodes. [`Router::synchronize`] must follow.
    pub fn set_nodes(&mut self, nodes: Nodes) {
        (self.nodes, self.wiring) = (nodes, None);
    }

    /// Adds, changes or deletes one node. Mostly that changes only its own entries. If it returns `false`,
    /// [`Router::synchronize`] must follow.
    pub fn update(&mut self, name: &str, node: Option<Node>) -> bool {
        if self.nodes.get(name) != node.as_ref() {
            match node {
                Some(node) => self.nodes.insert(name.to_owned(), node),
                None => self.nodes.remove(name),
            };
            if self.update_peer(name).is_none() {
                self.wiring = None;
            }
        }
        self.wiring.is_some()
    }

    /// `None` if more than the entries of this node is concerned, or if the kernel differs from what it should have.
    fn update_peer(&mut self, name: &str) -> Option<()> {
        let this = self.nodes.get(&self.settings.node).filter(|_| name != self.settings.node)?;
        let Wiring { peers, links, summary, advertisement, .. } = self.wiring.as_mut()?;
        let new = self.nodes.get(name).and_then(|node| Peer::of(this, advertisement, name, node));
        if new.as_ref() == peers.get(name) {
            return Some(());
        }

        let old = peers.remove(name);
        let is_special = |peer: &Peer| peer.obstacle.is_some() || peers.values().any(|other| other.collides(peer));
        if old.iter().chain(&new).any(is_special) {
            return None;
        }
        let (before, after) = (Entries::for_peers(*links, &old), Entries::for_peers(*links, &new));
        peers.extend(new.map(|peer| (name.to_owned(), peer)));
        if *summary != Summary::of(&this.pod_cidrs, peers) {
            return None;
        }

        self.changes += self.table.change(&before.elements, &after.elements).ok()?;
        self.changes += before.replace(&mut Linux::open(None).ok()?, links.tunnel, &after).ok()?;
        Some(())
    }

    /// Compares everything with the kernel, and corrects it. Returns what stays wrong.
    ///
    /// # Errors
    /// If this node cannot have pods.
    pub fn synchronize(&mut self) -> anyhow::Result<Status> {
        self.wiring = None;
        let Settings { node: name, mode, mtu, unmasqueraded } = self.settings.clone();
        let this = this_node(&self.nodes, &name)?;
        let (address, pod_cidrs, mac) = (this.addresses[0], this.pod_cidrs.clone(), mac_of(&name));
        let kernel = &mut Linux::open(None)?;
        let uplink = Uplink::find(kernel, &this.addresses)?;
        let largest = uplink.link.mtu.saturating_sub(mode.overhead(address));
        let mtu = mtu.unwrap_or(largest);
        let has_ipv6 = pod_cidrs.iter().any(|subnet| subnet.addr().is_ipv6());
        ensure!(mtu >= 1280 || !has_ipv6, "the pods would have the MTU {mtu}, but IPv6 needs 1280; set MTU");

        let tunnel = device::create(kernel, mode, address, mac)?;
        let advertisement = Advertisement {
            mode,
            addresses: if mode == Mode::Direct { uplink.addresses } else { Vec::new() },
            public_key: (mode == Mode::Wireguard).then(device::public_key).transpose()?,
            overlay: None,
        };
        let others = self.nodes.iter().filter(|(other, _)| **other != name);
        let peers = others.filter_map(|(name, node)| Some((name.clone(), Peer::of(this, &advertisement, name, node)?)));
        let peers: BTreeMap<String, Peer> = peers.collect();
        let summary = Summary::of(&pod_cidrs, &peers);
        let links = Links { mode, tunnel: tunnel.index, uplink: uplink.link.index };
        let mut wanted = Entries::for_peers(links, peers.values());
        // Otherwise, packets to free addresses would circle between this node and its router.
        pod_cidrs.iter().for_each(|subnet| wanted.add_unreachable_route(*subnet));

        // The device receives packets only when the rules for its senders exist.
        let vxlan = VxlanEndpoint {
            address,
            uplink: uplink.link.name,
            port: mode.port(),
            vni: VNI,
            is_used: summary.has_tunnel,
        };
        let rules = PodRules {
            pod_cidrs: pod_cidrs.clone(),
            tunnel: mode.device(),
            vxlan: (mode != Mode::Wireguard).then_some(vxlan),
            direct_masks: summary.direct_masks.clone(),
            unmasqueraded,
        };
        self.changes += self.table.synchronize(&rules, &wanted.elements)?;
        self.changes += device::configure(kernel, &tunnel, mac, mtu, &pod_cidrs)?;
        for subnet in &pod_cidrs {
            lifecycle::enable_forwarding(kernel, Family::of(subnet.addr()))?;
        }

        let routes = RoutingTable::open()?.main_routes()?;
        let mut status = examine(kernel, &peers, &routes)?;
        let has_family =
            |name: &String| self.nodes[name].addresses.iter().any(|one| one.is_ipv4() == address.is_ipv4());
        if !peers.keys().any(has_family) {
            // This node reaches no other one.
            status.failures.append(&mut status.problems);
        }
        if mtu > largest && summary.has_tunnel {
            let msg = format!("packets of the MTU {mtu} do not fit into the tunnel, and are fragmented");
            status.warnings.push(Finding::new(msg, format!("set MTU to at most {largest}")));
        }
        match Entries::read(kernel, links, &routes)?.replace(kernel, links.tunnel, &wanted) {
            Ok(count) => self.changes += count,
            Err(error) => status.failures.push(Finding::new(format!("{error:#}"), "")),
        }
        match accept::synchronize(kernel, &tunnel, &summary.accepted) {
            Ok(count) => self.changes += count,
            Err(error) => status.warnings.push(Finding::new(
                format!("a firewall that drops by default may cut pods off: {error:#}"),
                format!("let it forward packets from and to {:?}", summary.accepted),
            )),
        }
        self.wiring = Some(Wiring { pod_cidrs, mtu, advertisement, peers, links, summary });
        Ok(status)
    }
}

/// This node, if it has an address and a `podCIDR`.
fn this_node<'a>(nodes: &'a Nodes, name: &str) -> anyhow::Result<&'a Node> {
    let this = nodes.get(name).with_context(|| format!("node {name} is not in the API; restart its kubelet"))?;
    ensure!(
        !this.pod_cidrs.is_empty(),
        "node {name} has no spec.podCIDR; kube-controller-manager needs --allocate-node-cidrs and --cluster-cidr \
         (kubeadm init --pod-network-cidr)"
    );
    ensure!(!this.addresses.is_empty(), "node {name} has no InternalIP and no ExternalIP; set --node-ip of kubelet");
    Ok(this)
}

/// Finds the peers that cannot be reached, and the routes of other programs that take their packets.
fn examine(kernel: &mut Linux, peers: &BTreeMap<String, Peer>, routes: &[Route]) -> anyhow::Result<Status> {
    let mut status = Status::default();
    for (is_failure, list) in [(true, &mut status.failures), (false, &mut status.problems)] {
        let mut obstacles = peers.values().filter_map(|peer| peer.obstacle.as_ref()).filter(|one| one.1 == is_failure);
        list.extend(
            obstacles.next().map(|(first, _)| Finding::new(and_more(&first.msg, obstacles.count()), &first.details)),
        );
    }

    let subnets = peers.iter().flat_map(|(name, peer)| peer.routes.iter().map(move |(subnet, _)| (*subnet, name)));
    let subnets: BTreeMap<IpAddr, (IpNet, &String)> = subnets.map(|one| (one.0.network(), one)).collect();
    let mut foreign = routes.iter().filter_map(|route| {
        let (_, (subnet, name)) = subnets.range(..=route.dst.network()).next_back()?;
        overrides_pod_route(route, *subnet).then_some((route, name))
    });
    if let Some((route, name)) = foreign.next() {
        let link = (route.link != 0).then(|| kernel.link(Netns::Host, &LinkName::Index(route.link))).transpose()?;
        let by = link.flatten().map(|link| format!(" dev {}", link.name)).unwrap_or_default();
        let msg = format!("the route `{}{by}` takes the packets to the pods of node {name}", route.dst);
        let advice = "if an earlier pod network has left it, delete it or reboot this node";
        status.failures.push(Finding::new(and_more(&msg, foreign.count()), advice));
    }
    Ok(status)
}

fn and_more(msg: &str, count: usize) -> String {
    if count == 0 { msg.to_owned() } else { format!("{msg} (and {count} more)") }
}

/// Whether a [`Router`] has created its tunnel since the boot.
///
/// # Errors
/// If the links cannot be read.
pub fn has_tunnel() -> anyhow::Result<bool> {
    let kernel = &mut Linux::open(None)?;
    Ok(device::find(kernel, VXLAN)?.is_some() || device::find(kernel, WIREGUARD)?.is_some())
}

/// Deletes everything that a [`Router`] has created. The forwarding of the node stays on.
///
/// # Errors
/// If the kernel refuses it.
pub fn remove() -> anyhow::Result<()> {
    let kernel = &mut Linux::open(None)?;
    [VXLAN, WIREGUARD].into_iter().try_for_each(|name| device::delete(kernel, name))?;
    Entries::from_routes(&RoutingTable::open()?.main_routes()?).replace(kernel, 0, &Entries::default())?;
    accept::remove(kernel)?;
    PodTable::open()?.delete()?;
    system::file::remove(status::FILE.as_ref()).with_context(|| format!("delete {}", status::FILE))
}
