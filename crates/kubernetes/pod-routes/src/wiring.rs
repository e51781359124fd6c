//! Describes how this Kubernetes node is connected to the cluster: its peers, its CNI configuration, and what its
//! firewall rules depend on.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use model::keys::ptp::UNREACHABLE_SUBNETS_FILE;
use serde_json::Value;

use crate::configuration::configuration;
use crate::entries::Links;
use crate::node::Advertisement;
use crate::peer::{Path, Peer};
use crate::{accept, pod_subnets};

/// How this node is connected to the cluster. [`Router`](crate::Router) returns this description after it has written
/// the node's links, routes and firewall rules to the kernel.
#[derive(Debug)]
pub struct Wiring {
    /// The `podCIDRs` of this node.
    pub pod_cidrs: Vec<IpNet>,
    /// The MTU of this node's pods.
    pub mtu: u32,
    /// The information that other nodes need to reach this node. It is to be published in cnm's annotation on this
    /// node's Node object.
    pub advertisement: Advertisement,
    /// The other nodes with cnm, by name.
    pub peers: BTreeMap<String, Peer>,
    pub(crate) links: Links,
    pub(crate) firewall_inputs: FirewallInputs,
}

impl Wiring {
    /// Returns this node's CNI configuration list.
    #[must_use]
    pub fn configuration(&self) -> Value {
        let mut list = configuration(&self.pod_cidrs, self.mtu);
        // The file lists the cluster's pod subnets, and `ptp` adds a fallback `unreachable` route for each of them on
        // the node. The module `pod_subnets` explains why.
        list["plugins"][0][UNREACHABLE_SUBNETS_FILE.name] = pod_subnets::FILE.into();
        list
    }
}

/// What this node's firewall rules need to know about the other nodes. If it changes, the rules must be rewritten.
#[derive(Debug, PartialEq)]
pub(crate) struct FirewallInputs {
    /// The distinct netmasks of the peers' `podCIDRs` that are routed without a tunnel. For example, every /24 subnet
    /// gives `255.255.255.0/24`.
    ///
    /// The firewall recognises packets to these subnets by masking the destination address and looking the result up in
    /// an nftables set. So it needs one set and one rule for each netmask.
    pub(crate) direct_masks: BTreeSet<IpNet>,
    /// The netmasks of the `podCIDRs` whose packets are accepted only from the tunnel.
    pub(crate) tunnelled_masks: BTreeSet<IpNet>,
    /// Whether any peer is reached through the tunnel.
    pub(crate) has_tunnel: bool,
    /// A few large subnets that together cover the `podCIDRs` of all nodes, for the accept rules.
    pub(crate) accepted_subnets: Vec<IpNet>,
}

impl FirewallInputs {
    pub(crate) fn new(local_pod_cidrs: &[IpNet], peers: &BTreeMap<String, Peer>) -> Self {
        let routes = || peers.values().flat_map(|peer| &peer.routes);
        let mask = |(subnet, _): &(IpNet, Path)| IpNet::new_assert(subnet.netmask(), subnet.prefix_len());
        let direct_masks = routes().filter(|(_, path)| matches!(path, Path::Direct(_))).map(mask).collect();
        let tunnelled_peers = peers.values().filter(|peer| peer.must_use_vxlan);
        let tunnelled_masks = tunnelled_peers.flat_map(|peer| &peer.routes).map(mask).collect();
        let accepted_subnets =
            accept::aggregate(local_pod_cidrs.iter().copied().chain(routes().map(|(subnet, _)| *subnet)));
        let has_tunnel = routes().any(|(_, path)| *path == Path::Tunnel);
        Self { direct_masks, tunnelled_masks, has_tunnel, accepted_subnets }
    }
}
