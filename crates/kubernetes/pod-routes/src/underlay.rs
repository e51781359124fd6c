//! Finds the addresses that pods cannot have, because the nodes' own networks use them.
//!
//! For example, a node in the LAN 10.244.0.0/24 cannot use the same subnet as its `podCIDR`: its pods would get the
//! addresses of other machines.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use linux::Linux;
use model::interface::first_address;
use model::{Problem, Route};

use crate::device;
use crate::node::{Node, Nodes};

const ADVICE: &str = "give the cluster a --cluster-cidr (kubeadm init --pod-network-cidr) outside the nodes' networks";

/// An overlap of this node's `podCIDR` with a network that the nodes themselves use, such as their LAN.
#[derive(Debug, thiserror::Error)]
#[error("{}; {ADVICE}", self.message())]
pub struct PodCidrOverlap {
    pub(crate) pod_cidr: IpNet,
    pub(crate) network: IpNet,
}

impl PodCidrOverlap {
    fn message(&self) -> String {
        format!("this node's podCIDR {} overlaps {}, which the nodes themselves use", self.pod_cidr, self.network)
    }
}

/// The networks and addresses that the nodes themselves use.
pub(crate) struct Underlay {
    /// The subnets of this node's interfaces.
    pub(crate) networks: Vec<IpNet>,
    /// The addresses of all nodes, and this node's default gateways.
    pub(crate) addresses: BTreeSet<IpAddr>,
}

impl Underlay {
    /// Collects the subnets and addresses that the nodes themselves use. `local` is this node. `assigned` lists the
    /// addresses of this node's links, each with the link's index.
    pub(crate) fn new(local: &Node, nodes: &Nodes, assigned: &[(u32, IpNet)], main_routes: &[Route]) -> Self {
        let mut networks = Vec::new();
        for (_, address) in assigned {
            // Skip /32 and /128 addresses, as on tunnels, the pods' interfaces and kube-proxy's IPVS device.
            let has_subnet = address.prefix_len() < address.max_prefix_len();
            // Skip the pods' gateway address. The bridge of an earlier pod network, such as flannel's cni0, may still
            // have it. The podCIDR would then be mistaken for a LAN.
            let is_pod_gateway = local.pod_cidrs.iter().any(|subnet| first_address(*subnet) == Some(address.addr()));
            if has_subnet && !is_pod_gateway {
                networks.push(address.trunc());
            }
        }

        let mut addresses = BTreeSet::from_iter(nodes.values().flat_map(Node::all_addresses));
        let default_routes = main_routes.iter().filter(|route| route.dst.prefix_len() == 0);
        addresses.extend(default_routes.filter_map(|route| route.gateway));
        Self { networks, addresses }
    }

    /// Returns a network or address of the underlay that lies within `subnet`.
    pub(crate) fn find_within(&self, subnet: IpNet) -> Option<IpNet> {
        let network = self.networks.iter().copied().find(|network| subnet.contains(network));
        network.or_else(|| self.addresses.range(subnet.network()..=subnet.broadcast()).next().copied().map(IpNet::from))
    }

    /// Returns a network or address of the underlay that overlaps `subnet`.
    pub(crate) fn find_overlap(&self, subnet: IpNet) -> Option<IpNet> {
        self.networks.iter().copied().find(|network| network.contains(&subnet)).or_else(|| self.find_within(subnet))
    }
}

/// Checks whether a `podCIDR` of this node overlaps the nodes' own network (`underlay`). An overlap is dangerous
/// because the node takes the `podCIDR`'s first address as the pods' gateway, and a router may already have that
/// address.
///
/// Returns a `Problem` for each overlapping `podCIDR` that the node already uses.
///
/// `installed` lists the `podCIDRs` in the node's existing CNI configuration file.
///
/// # Errors
/// [`PodCidrOverlap`] for an overlapping `podCIDR` that the node does not use yet.
pub(crate) fn check_pod_cidrs(
    kernel: &mut Linux,
    local: &Node,
    underlay: &Underlay,
    installed: &[IpNet],
) -> anyhow::Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for &pod_cidr in &local.pod_cidrs {
        let Some(network) = underlay.find_overlap(pod_cidr) else { continue };
        let overlap = PodCidrOverlap { pod_cidr, network };
        // A `podCIDR` inside a larger LAN subnet, such as 10.244.1.0/24 in 10.0.0.0/8, can work. Accept it with a
        // warning if both of these hold:
        // - The node's CNI configuration already has this `podCIDR`.
        // - The `podCIDR` contains no address or subnet of the underlay.
        if installed.contains(&pod_cidr) && underlay.find_within(pod_cidr).is_none() {
            let advice = "make sure that no machine in that network has an address within --cluster-cidr";
            problems.push(Problem::warning(overlap.message(), advice));
            continue;
        }
        // Refuse the `podCIDR` unless the node already uses it. The node does so if cnm's VXLAN or WireGuard device has
        // the pods' gateway address.
        if !device::has_gateway(kernel, pod_cidr)? {
            return Err(overlap.into());
        }
        // Keep using the `podCIDR` until the next reboot, so that running pods stay connected.
        let msg = format!("{}; after the next reboot, cnm will refuse to use this podCIDR", overlap.message());
        problems.push(Problem::error(msg, ADVICE));
    }
    Ok(problems)
}
