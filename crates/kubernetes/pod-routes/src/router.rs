//! Keeps this node's tunnel, routes and firewall rules in step with the nodes of the cluster.
//!
//! The daemon `cnm-kubernetes` calls `Router::update` when one Node object changes, and `Router::synchronize`
//! periodically to compare everything with the kernel.

use std::collections::BTreeMap;
use std::mem::take;

use anyhow::{Context, ensure};
use ipnet::IpNet;
use linux::Linux;
use linux::routing_table::RoutingTable;
use model::{Family, Kernel, Link, Netns, Problem, Severity};
use pod_tables::pod_table::{PodRules, PodTable, Vtep};
use system::log;

use crate::device::{self, Uplink, VNI};
use crate::duplicates::{DuplicatePodCidr, find_duplicates};
use crate::entries::{Entries, Links};
use crate::node::{Advertisement, Mode, Node, Nodes};
use crate::peer::{Peer, vxlan_mac};
use crate::settings::Settings;
use crate::underlay::{Underlay, check_pod_cidrs};
use crate::wiring::{FirewallInputs, Wiring};
use crate::{accept, interface, obstacles, pod_subnets};

/// The smallest MTU with which a link can have IPv6.
const IPV6_MIN_MTU: u32 = 1280;

/// Maintains this node's tunnel device, routes and firewall rules, in the network namespace of the calling thread.
#[derive(Debug)]
pub struct Router {
    settings: Settings,
    nodes: Nodes,
    /// The pod network's nftables table, which masquerades pods' packets and filters the senders of VXLAN packets.
    table: PodTable,
    /// The pod subnets, which cover the `podCIDRs` of all current and former nodes.
    pod_subnets: Vec<IpNet>,
    /// The `podCIDRs` in the CNI configuration that is installed on this node.
    installed_pod_cidrs: Vec<IpNet>,
    /// What the router has configured in the kernel. `None` while a call of [`Router::synchronize`] is due.
    wiring: Option<Wiring>,
    changes: usize,
}

/// Whether [`Router::update`] has brought the kernel up to date after a Node object has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// The kernel is up to date.
    Done,
    /// The change is not fully applied. The caller must call [`Router::synchronize`].
    NeedsFullSync,
}

impl Router {
    /// Creates a router. It changes nothing in the kernel before [`Router::synchronize`].
    ///
    /// # Errors
    /// If the kernel has no nf_tables, or the saved pod subnets cannot be read.
    pub fn new(settings: Settings, nodes: Nodes) -> anyhow::Result<Self> {
        Ok(Self {
            settings,
            nodes,
            table: PodTable::open()?,
            pod_subnets: pod_subnets::load().with_context(|| format!("cannot read {}", pod_subnets::FILE))?,
            installed_pod_cidrs: Vec::new(),
            wiring: None,
            changes: 0,
        })
    }

    /// Records which `podCIDRs` are in the CNI configuration that is already installed on this node.
    ///
    /// [`Router::synchronize`] only warns if such a `podCIDR` lies inside the subnet of the nodes' LAN.
    pub fn set_installed_pod_cidrs(&mut self, pod_cidrs: Vec<IpNet>) {
        self.installed_pod_cidrs = pod_cidrs;
    }

    /// Returns all nodes of the cluster, including this node.
    #[must_use]
    pub const fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns what the router has configured, such as the pods' MTU and the path to each other node. Returns `None`
    /// until [`Router::synchronize`] has succeeded with the current nodes.
    #[must_use]
    pub const fn wiring(&self) -> Option<&Wiring> {
        self.wiring.as_ref()
    }

    /// Returns how many kernel objects the router has changed.
    #[must_use]
    pub const fn changes(&self) -> usize {
        self.changes
    }

    /// Replaces the settings. [`Router::synchronize`] must follow.
    pub fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
        self.wiring = None;
    }

    /// Replaces all nodes. [`Router::synchronize`] must follow.
    pub fn set_nodes(&mut self, nodes: Nodes) {
        self.nodes = nodes;
        self.wiring = None;
    }

    /// Adds or changes one node, or deletes it if `node` is `None`. Usually this changes only the routes and tunnel
    /// entries that lead to that node.
    pub fn update(&mut self, name: &str, node: Option<Node>) -> Update {
        if self.nodes.get(name) == node.as_ref() && self.wiring.is_some() {
            return Update::Done;
        }
        match node {
            Some(node) => self.nodes.insert(name.to_owned(), node),
            None => self.nodes.remove(name),
        };

        let update = self.update_peer(name).unwrap_or_else(|error| {
            log::warn(format!(
                "cannot update the routes to node {name}: {error:#}; cnm will retry with a full update of all routes"
            ));
            Update::NeedsFullSync
        });
        if update == Update::NeedsFullSync {
            self.wiring = None;
        }
        update
    }

    /// Updates only the routes and tunnel entries that lead to the node `name`.
    ///
    /// Returns `NeedsFullSync` instead if that is not enough: the node's change may also affect other nodes, the
    /// firewall rules, or the problems that [`Router::synchronize`] reports.
    fn update_peer(&mut self, name: &str) -> anyhow::Result<Update> {
        if name == self.settings.node {
            return Ok(Update::NeedsFullSync);
        }
        let (Some(local), Some(wiring)) = (self.nodes.get(&self.settings.node), &mut self.wiring) else {
            return Ok(Update::NeedsFullSync);
        };
        // The subnets with `unreachable` routes (`pod_subnets`) must be computed again if they miss a `podCIDR` of the
        // changed node, or if they contain one of that node's own addresses. Only a full synchronization does that.
        if self.nodes.get(name).is_some_and(|node| !pod_subnets::are_valid_for(&self.pod_subnets, local, node)) {
            return Ok(Update::NeedsFullSync);
        }

        let new_peer = self.nodes.get(name).and_then(|node| Peer::new(local, &wiring.advertisement, name, node));
        if new_peer.as_ref() == wiring.peers.get(name) {
            return Ok(Update::Done);
        }

        let old_peer = wiring.peers.remove(name);
        // Two cases need a full synchronization:
        // - The peer is or was unreachable (it has an `obstacle`). Only `synchronize` updates the reported problems.
        // - The peer shares a kernel entry with another peer.
        for peer in old_peer.iter().chain(&new_peer) {
            if peer.obstacle.is_some() || wiring.peers.values().any(|other| other.shares_entry_with(peer)) {
                return Ok(Update::NeedsFullSync);
            }
        }

        let old_entries = Entries::for_peers(wiring.links, &old_peer);
        let new_entries = Entries::for_peers(wiring.links, &new_peer);
        if let Some(peer) = new_peer {
            wiring.peers.insert(name.to_owned(), peer);
        }
        if wiring.firewall_inputs != FirewallInputs::new(&local.pod_cidrs, &wiring.peers) {
            return Ok(Update::NeedsFullSync);
        }

        self.changes += self.table.change(&old_entries.elements, &new_entries.elements)?;
        self.changes += old_entries.replace(&mut Linux::open(None)?, wiring.links.tunnel, &new_entries)?;
        Ok(Update::Done)
    }

    /// Compares the tunnel, all routes and all rules with the kernel, and corrects them. Returns the problems that it
    /// cannot correct.
    ///
    /// # Errors
    /// If pods cannot run on this node. For example, the node may have no `podCIDR`, or its `podCIDR` may overlap the
    /// nodes' own network ([`crate::PodCidrOverlap`]) or an earlier node's `podCIDR` ([`DuplicatePodCidr`]).
    pub fn synchronize(&mut self) -> anyhow::Result<Vec<Problem>> {
        self.wiring = None;
        let mut local = find_usable_node(&self.nodes, &self.settings.node)?.clone();
        let mut duplicates = find_duplicates(&self.nodes);
        if let Some(duplicate) = duplicates.remove(&self.settings.node) {
            return Err(duplicate.into());
        }
        let mac = vxlan_mac(&self.settings.node);
        let kernel = &mut Linux::open(None)?;

        let assigned = kernel.all_addresses(Netns::Host)?;
        let main_routes = RoutingTable::open()?.main_routes()?;
        let underlay = Underlay::new(&local, &self.nodes, &assigned, &main_routes);
        let mut problems = check_pod_cidrs(kernel, &local, &underlay, &self.installed_pod_cidrs)?;
        // Add the `unreachable` routes first, so that they exist even if the tunnel cannot be created.
        self.pod_subnets = pod_subnets::plan(&local, &self.nodes, &underlay, take(&mut self.pod_subnets));
        self.changes += pod_subnets::synchronize(kernel, &self.pod_subnets, &main_routes)?;
        pod_subnets::save(&self.pod_subnets).with_context(|| format!("write {}", pod_subnets::FILE))?;

        // The Node object has the address that an earlier setting has chosen.
        let chosen_address = interface::choose_address(kernel, &self.settings.interfaces, &local, &assigned)?;
        local.advertisement.get_or_insert_default().tunnel_address = chosen_address;
        let uplink = Uplink::find(kernel, &local, &assigned)?;
        let address = uplink.source;
        let largest_mtu = uplink.link.mtu.saturating_sub(self.settings.mode.overhead(address));
        let mtu = self.settings.mtu.unwrap_or(largest_mtu);
        if local.pod_cidrs.iter().any(|subnet| subnet.addr().is_ipv6()) {
            ensure!(
                mtu >= IPV6_MIN_MTU,
                "the pods would have the MTU {mtu}, but IPv6 needs {IPV6_MIN_MTU}; set MTU to at least \
                 {IPV6_MIN_MTU} in cnm's DaemonSet"
            );
        }

        let tunnel = device::create(kernel, self.settings.mode, address, self.settings.port(), mac)?;
        let wiring = self.plan_wiring(&local, &uplink, &tunnel, mtu, &duplicates)?;
        let mut entries = Entries::for_peers(wiring.links, wiring.peers.values());
        for subnet in &local.pod_cidrs {
            // Without an `unreachable` route, a packet to an unused local pod address would take the default route, and
            // loop between this node and the upstream router.
            entries.add_unreachable_route(*subnet);
        }

        // The nftables rules drop VXLAN packets from senders that are not nodes. So write the rules before bringing the
        // tunnel up.
        let mut rules = self.plan_rules(&uplink, &wiring);
        if let Some(problem) = obstacles::overriding_routes(kernel, &wiring.peers, &main_routes)? {
            // While a cluster moves, the earlier network's tunnel carries the packets. They must keep their source.
            rules.unmasqueraded.extend_from_slice(&self.pod_subnets);
            problems.push(problem);
        }
        self.changes += self.table.synchronize(&rules, &entries.elements)?;
        self.changes += device::configure(kernel, &tunnel, mac, mtu, &local.pod_cidrs)?;
        for subnet in &local.pod_cidrs {
            lifecycle::enable_forwarding(kernel, Family::of(subnet.addr()))?;
        }

        problems.extend(self.report_peers(&wiring, Family::of(address)));
        problems.extend(obstacles::invalid_tunnel_address(&local));
        if mtu > largest_mtu && wiring.firewall_inputs.has_tunnel {
            let msg = format!("the pods' MTU {mtu} is too large for the tunnel, so full-size packets are fragmented");
            problems.push(Problem::warning(msg, format!("set MTU to at most {largest_mtu} in cnm's DaemonSet")));
        }

        let existing = Entries::read(kernel, wiring.links, &RoutingTable::open()?.main_routes()?)?;
        match existing.replace(kernel, wiring.links.tunnel, &entries) {
            Ok(count) => self.changes += count,
            Err(error) => problems.push(Problem::critical(
                format!("cannot update the routes to other nodes' pods: {error:#}"),
                "cnm tries again by itself within a minute",
            )),
        }
        match accept::synchronize(kernel, &tunnel, &wiring.firewall_inputs.accepted_subnets) {
            Ok(count) => self.changes += count,
            Err(error) => problems.push(Problem::warning(
                format!(
                    "cannot update cnm's accept rules in the node's firewall, so the firewall may drop the pods' \
                     packets: {error:#}"
                ),
                format!("let the firewall forward packets from and to {:?}", wiring.firewall_inputs.accepted_subnets),
            )),
        }

        self.wiring = Some(wiring);
        Ok(problems)
    }

    /// Decides how this node reaches each other node, and what it advertises to them in the annotation on its Node
    /// object.
    fn plan_wiring(
        &self,
        local: &Node,
        uplink: &Uplink,
        tunnel: &Link,
        mtu: u32,
        duplicates: &BTreeMap<String, DuplicatePodCidr>,
    ) -> anyhow::Result<Wiring> {
        let mode = self.settings.mode;
        let network_policy = self.settings.network_policy;
        let tunnel_address = local.advertisement.as_ref().and_then(|advertised| advertised.tunnel_address);
        let mut advertisement = Advertisement { mode, tunnel_address, network_policy, ..Advertisement::default() };
        if self.settings.port() != mode.default_port() {
            advertisement.port = Some(self.settings.port());
        }
        // If the annotated tunnel address is not the node's source address, assume that NAT translates between the two.
        let is_behind_nat = local.annotated_address().is_some_and(|address| address != uplink.source);
        match mode {
            // In the mode `direct`, each node advertises its uplink's addresses, and two nodes bypass the tunnel if
            // these addresses are in the same subnet. Behind NAT, this test is unreliable, because separate private
            // networks may happen to use the same subnet. So a node behind NAT leaves the list empty, which makes the
            // other nodes use the tunnel.
            Mode::Direct if is_behind_nat => {}
            Mode::Direct => advertisement.addresses.clone_from(&uplink.addresses),
            Mode::Wireguard => advertisement.public_key = Some(device::configure_wireguard(self.settings.port())?),
            Mode::Vxlan => {}
        }

        let mut peers = BTreeMap::new();
        for (name, node) in &self.nodes {
            if *name != self.settings.node
                && let Some(mut peer) = Peer::new(local, &advertisement, name, node)
            {
                if let Some(duplicate) = duplicates.get(name) {
                    peer.exclude(duplicate.to_problem());
                }
                peers.insert(name.clone(), peer);
            }
        }

        let firewall_inputs = FirewallInputs::new(&local.pod_cidrs, &peers);
        let links = Links { mode, tunnel: tunnel.index, uplink: uplink.link.index };
        Ok(Wiring { pod_cidrs: local.pod_cidrs.clone(), mtu, advertisement, peers, links, firewall_inputs })
    }

    /// Returns the settings from which the rules of the pod network's nftables table are built.
    fn plan_rules(&self, uplink: &Uplink, wiring: &Wiring) -> PodRules {
        let mode = self.settings.mode;
        let FirewallInputs { has_tunnel, tunnelled_masks, .. } = &wiring.firewall_inputs;
        let checks_sources = mode == Mode::Vxlan || *has_tunnel || !tunnelled_masks.is_empty();
        let vxlan = Vtep {
            address: uplink.source,
            uplink: uplink.link.name.clone(),
            port: self.settings.port(),
            vni: VNI,
            is_used: *has_tunnel,
            tunnelled_masks: checks_sources.then(|| tunnelled_masks.clone()),
        };
        PodRules {
            pod_cidrs: wiring.pod_cidrs.clone(),
            tunnel: mode.device(),
            vxlan: (mode != Mode::Wireguard).then_some(vxlan),
            encrypted: if mode == Mode::Wireguard { self.pod_subnets.clone() } else { Vec::new() },
            direct_masks: wiring.firewall_inputs.direct_masks.clone(),
            unmasqueraded: self.settings.unmasqueraded.clone(),
        }
    }

    /// Reports the peers that this node cannot reach. If no peer at all has an address in the IP family of this node's
    /// tunnel, the problems are critical, because this node's own address is then probably wrong.
    fn report_peers(&self, wiring: &Wiring, tunnel_family: Family) -> Vec<Problem> {
        let mut problems = obstacles::unreachable_peers(&wiring.peers);
        let mut peer_addresses = wiring.peers.keys().flat_map(|name| self.nodes[name].all_addresses());
        if !peer_addresses.any(|address| Family::of(address) == tunnel_family) {
            for problem in &mut problems {
                problem.severity = Severity::Critical;
            }
        }
        problems
    }
}

/// Looks this node up, and checks that it has an address and a `podCIDR`.
fn find_usable_node<'a>(nodes: &'a Nodes, name: &str) -> anyhow::Result<&'a Node> {
    let this = nodes
        .get(name)
        .with_context(|| format!("node {name} is not in the API server's list of nodes; restart its kubelet"))?;
    ensure!(
        !this.pod_cidrs.is_empty(),
        "node {name} has no spec.podCIDR; kube-controller-manager needs --allocate-node-cidrs and --cluster-cidr \
         (kubeadm init --pod-network-cidr)"
    );
    ensure!(!this.addresses.is_empty(), "node {name} has no InternalIP and no ExternalIP; set kubelet's --node-ip");
    Ok(this)
}
