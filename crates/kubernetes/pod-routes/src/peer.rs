//! Chooses how this Kubernetes node reaches the pods of a peer: through a tunnel, or by a direct route.
//!
//! Two nodes must choose the same path to each other. Otherwise, a reply would arrive on a different interface than the
//! one that has sent the request, and a strict `rp_filter` would drop it.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, Mac, OwnerTag, Problem};
use wireguard::PublicKey;

use crate::node::{Advertisement, Mode, Node, TUNNEL_ADDRESS_ANNOTATION};

/// The path of the packets to another node's `podCIDR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// Through the VXLAN or WireGuard tunnel between the nodes.
    Tunnel,
    /// Without a tunnel. The node is on the same link, and this address is the next hop.
    Direct(IpAddr),
    /// There is no path, because the addresses, modes or VXLAN ports of the two nodes conflict.
    Unreachable,
}

/// Another node that runs cnm, and how this node reaches its pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The address of the peer's end of the tunnel. `None` if the peer cannot be reached.
    pub address: Option<IpAddr>,
    /// The peer's `podCIDRs`, each with how it is reached (tunnel or direct route). Lists only the address families in
    /// which this node has pods.
    pub routes: Vec<(IpNet, Path)>,
    /// The address that kubelet reports for the peer. It differs from `address` if an annotation overrides it.
    reported_address: Option<IpAddr>,
    /// The UDP port of the peer's end of the tunnel.
    pub(crate) port: u16,
    /// The MAC address of the peer's VXLAN device.
    pub(crate) mac: Mac,
    /// The peer's WireGuard key. `None` in other modes.
    pub(crate) public_key: Option<PublicKey>,
    /// Whether the packets of the peer's pods are accepted only from the VXLAN tunnel.
    pub(crate) must_use_vxlan: bool,
    /// Why the peer cannot be reached, or `None` if it can.
    ///
    /// If the cause may be this node's own configuration, for example if both nodes have the same address, the problem
    /// has the severity "critical".
    pub(crate) obstacle: Option<Problem>,
}

/// Derives the MAC address of a node's VXLAN device from the node's name.
pub(crate) fn vxlan_mac(node: &str) -> Mac {
    let [octets @ .., _, _] = u64::from_str_radix(&OwnerTag::short_hash(node), 16).unwrap_or_default().to_be_bytes();
    Mac::local(octets)
}

/// Whether `subnet` overlaps a `podCIDR` of `node`.
fn overlaps_pod_cidr(node: &Node, subnet: &IpNet) -> bool {
    node.pod_cidrs.iter().any(|pod_cidr| pod_cidr.contains(subnet) || subnet.contains(pod_cidr))
}

impl Peer {
    /// Decides how the node `local` reaches the node `remote`, whose name is `name`. Returns `None` if cnm has never
    /// run on `remote`, if `remote` has no `podCIDR`, or if `local` has no address.
    pub(crate) fn new(local: &Node, local_advertisement: &Advertisement, name: &str, remote: &Node) -> Option<Self> {
        let remote_advertisement = remote.advertisement.as_ref()?;
        if remote.pod_cidrs.is_empty() {
            return None;
        }
        // This node's first address decides whether the tunnel uses IPv4 or IPv6.
        let tunnel_family = Family::of(local.all_addresses().next()?);
        let address = remote.all_addresses().find(|address| Family::of(*address) == tunnel_family);
        let reported_address = remote.addresses.iter().copied().find(|address| Family::of(*address) == tunnel_family);
        let obstacle = find_address_conflict(local, name, remote, address)
            .or_else(|| find_mode_conflict(local_advertisement.mode, name, remote_advertisement))
            .or_else(|| find_port_conflict(local_advertisement, name, remote_advertisement));

        let mut routes = Vec::new();
        for subnet in &remote.pod_cidrs {
            let family = Family::of(subnet.addr());
            let has_local_pods = local.pod_cidrs.iter().any(|pod_cidr| Family::of(pod_cidr.addr()) == family);
            if !has_local_pods || overlaps_pod_cidr(local, subnet) {
                continue;
            }
            let path = if obstacle.is_some() {
                Path::Unreachable
            } else {
                direct_next_hop(local_advertisement, remote_advertisement, family).map_or(Path::Tunnel, Path::Direct)
            };
            routes.push((subnet.trunc(), path));
        }

        let address = if obstacle.is_none() { address } else { None };
        Some(Self {
            address,
            routes,
            reported_address,
            port: remote_advertisement.tunnel_port(),
            mac: vxlan_mac(name),
            public_key: remote_advertisement.public_key,
            must_use_vxlan: must_use_vxlan(local_advertisement, remote, remote_advertisement),
            obstacle,
        })
    }

    /// Removes all routes to the peer, because of `obstacle`.
    pub(crate) fn exclude(&mut self, obstacle: Problem) {
        self.address = None;
        self.routes.clear();
        self.obstacle = Some(obstacle);
    }

    /// Returns the addresses of a reachable peer for the nftables sets `nodes4` and `nodes6`: its tunnel address, and
    /// the address that its kubelet reports.
    ///
    /// The firewall drops the VXLAN packets that pods send to addresses in these sets, so that a pod cannot inject
    /// packets into the peer's tunnel. The peer would accept such packets at either address, so the sets need both.
    pub(crate) fn node_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let is_reachable = self.address.is_some();
        let reported_address = if is_reachable { self.reported_address } else { None };
        self.address.into_iter().chain(reported_address)
    }

    /// Whether two peers have the same address or WireGuard key, or overlapping `podCIDRs`. Such peers share an entry
    /// in the kernel (an nftables set element, a WireGuard peer or a route), so updating one peer could delete an entry
    /// that the other needs.
    pub(crate) fn shares_entry_with(&self, other: &Self) -> bool {
        let shares_address = self.node_addresses().any(|address| other.node_addresses().any(|other| other == address));
        let shares_key = self.public_key.is_some() && self.public_key == other.public_key;
        shares_address || shares_key || self.routes.iter().any(|(subnet, _)| other.overlaps(*subnet))
    }

    fn overlaps(&self, pod_cidr: IpNet) -> bool {
        self.routes.iter().any(|(subnet, _)| subnet.contains(&pod_cidr) || pod_cidr.contains(subnet))
    }
}

/// Whether the node `remote` sends its pods' packets to this node only through VXLAN, even while the mode changes.
///
/// A node changes its routes before the other nodes learn its new mode. So the current path is not enough to decide.
fn must_use_vxlan(local: &Advertisement, remote: &Node, remote_advertisement: &Advertisement) -> bool {
    match local.mode {
        // The remote node may not know yet that this node has left the mode `direct`.
        Mode::Vxlan => remote_advertisement.addresses.is_empty(),
        // A node on the same link may enter the mode `direct` at any time.
        Mode::Direct => !remote.all_addresses().any(|address| local.addresses.iter().any(|net| net.contains(&address))),
        Mode::Wireguard => false,
    }
}

/// Returns the remote node's address as the next hop of a direct route, if both nodes have the mode `direct` and are in
/// each other's subnet.
fn direct_next_hop(local: &Advertisement, remote: &Advertisement, family: Family) -> Option<IpAddr> {
    // There is no need to check the modes, because a node advertises `addresses` only in the mode `direct`.
    let local = local.addresses.iter().find(|address| Family::of(address.addr()) == family)?;
    let remote = remote.addresses.iter().find(|address| Family::of(address.addr()) == family)?;
    let is_same_link = local.contains(&remote.addr()) && remote.contains(&local.addr());
    is_same_link.then(|| remote.addr())
}

/// Returns a problem if the addresses of two nodes keep them from connecting, for example because both have the same
/// address. `tunnel_address` is the remote node's end of the tunnel.
fn find_address_conflict(local: &Node, name: &str, remote: &Node, tunnel_address: Option<IpAddr>) -> Option<Problem> {
    if let Some(address) = tunnel_address {
        if local.chosen_address() == Some(address) {
            let advice = if local.annotated_address().is_some() {
                format!("give each node its own address in the annotation {TUNNEL_ADDRESS_ANNOTATION}")
            } else {
                "set INTERFACE (in the chart: interface) to the interface by which the nodes reach each other".into()
            };
            let msg = format!("node {name} has the tunnel address {address}, which this node has too");
            return Some(Problem::critical(msg, advice));
        }
        if local.addresses.contains(&address) {
            return Some(Problem::critical(
                format!("node {name} has the address {address}, which this node has too"),
                "start each kubelet with --node-ip set to an address at which the other nodes reach its node",
            ));
        }
    }
    if let Some(subnet) = remote.pod_cidrs.iter().find(|subnet| overlaps_pod_cidr(local, subnet)) {
        // `Router::synchronize` finds out which of the two nodes keeps the podCIDR.
        return Some(Problem::error(format!("the podCIDR {subnet} of node {name} overlaps this node's podCIDR"), ""));
    }
    if tunnel_address.is_none() {
        let address = local.all_addresses().next()?;
        return Some(Problem::error(
            format!("node {name} has no address of the same IP version as this node's address {address}"),
            "the first address of kubelet's --node-ip must be IPv4 on all nodes, or IPv6 on all nodes",
        ));
    }
    None
}

/// Returns a problem if this node's mode cannot work with the mode of the node `name`.
fn find_mode_conflict(local_mode: Mode, name: &str, remote: &Advertisement) -> Option<Problem> {
    // `vxlan` and `direct` work together, because `direct` falls back to VXLAN.
    let is_compatible = match remote.mode {
        Mode::Vxlan | Mode::Direct => local_mode != Mode::Wireguard,
        Mode::Wireguard => local_mode == Mode::Wireguard && remote.public_key.is_some(),
    };
    if is_compatible {
        return None;
    }
    // Report an error, not a critical problem. Modes always differ during a rolling update that changes the mode. A
    // critical problem would make cnm's pod unready, and Kubernetes would then halt that update.
    Some(Problem::error(
        format!("node {name} has the mode {}, but this node has {local_mode}", remote.mode),
        "that node's pods are unreachable until cnm's pods on both nodes have the same MODE",
    ))
}

/// Checks the UDP ports of two nodes. A VXLAN device sends to the port on which it listens, so the ports must be equal.
fn find_port_conflict(local: &Advertisement, name: &str, remote: &Advertisement) -> Option<Problem> {
    if local.mode == Mode::Wireguard || local.tunnel_port() == remote.tunnel_port() {
        return None;
    }
    // Not critical, because the ports differ during a rolling update, like the modes in `find_mode_conflict`.
    Some(Problem::error(
        format!("node {name} has the VXLAN port {}, but this node has {}", remote.tunnel_port(), local.tunnel_port()),
        "that node's pods are unreachable until cnm's pods on both nodes have the same VXLAN_PORT",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(mode: Mode, address: &str, pod_cidr: &str) -> Node {
        let address: IpNet = address.parse().unwrap();
        let addresses = Vec::from_iter((mode == Mode::Direct).then_some(address));
        let public_key = (mode == Mode::Wireguard).then_some(PublicKey([1; 32]));
        let advertisement = Some(Advertisement { mode, addresses, public_key, ..Advertisement::default() });
        Node {
            addresses: vec![address.addr()],
            pod_cidrs: vec![pod_cidr.parse().unwrap()],
            advertisement,
            ..Node::default()
        }
    }

    fn peer(this: &Node, other: &Node) -> Option<Peer> {
        Peer::new(this, this.advertisement.as_ref().unwrap(), "other", other)
    }

    #[test]
    fn both_nodes_of_a_pair_choose_the_same_kind_of_path() {
        use Mode::{Direct, Vxlan, Wireguard};
        for (modes, address, expected) in [
            ([Direct, Direct], "192.0.2.200/24", "Direct"),
            ([Direct, Direct], "192.0.2.200/25", "Tunnel"),
            ([Direct, Direct], "198.51.100.1/24", "Tunnel"),
            ([Direct, Vxlan], "192.0.2.2/24", "Tunnel"),
            ([Wireguard, Wireguard], "192.0.2.2/24", "Tunnel"),
            ([Wireguard, Direct], "192.0.2.2/24", "Unreachable"),
            ([Vxlan, Vxlan], "192.0.2.1/24", "Unreachable"),
            ([Vxlan, Vxlan], "2001:db8::2/64", "Unreachable"),
        ] {
            let (one, two) = (node(modes[0], "192.0.2.1/24", "10.1.1.0/24"), node(modes[1], address, "10.1.2.0/24"));
            for peer in [peer(&one, &two), peer(&two, &one)] {
                assert!(format!("{:?}", peer.unwrap().routes[0].1).starts_with(expected), "{modes:?} {address}");
            }
        }
    }

    #[test]
    fn the_own_pod_cidr_is_never_routed_away_and_a_node_without_cnm_is_no_peer() {
        let this = node(Mode::Vxlan, "192.0.2.1/24", "10.1.1.0/24");
        let twin = node(Mode::Vxlan, "192.0.2.2/24", "10.1.1.128/25");
        assert!(peer(&this, &twin).is_some_and(|peer| peer.routes.is_empty() && peer.obstacle.is_some()));
        assert_eq!(peer(&this, &Node { advertisement: None, ..twin }), None);
    }

    /// Nodes compute each other's MAC addresses, so all versions of cnm must get the same result.
    #[test]
    fn the_mac_address_of_a_node_never_changes() {
        assert_eq!(vxlan_mac("node1").to_string(), "7a:ae:6d:b0:92:1b");
    }
}
