//! Keeps packets for pods from leaving by the default route while the route to their node is missing. In the mode
//! `wireguard`, such packets would bypass the encryption.
//!
//! One `unreachable` route for the whole `--cluster-cidr` would stop these packets, but the Kubernetes API does not
//! report this range. So cnm approximates the range by *pod subnets*: a few subnets that contain the `podCIDRs` of all
//! present and deleted nodes. For example, 10.244.0.0/24 and 10.244.3.0/24 give 10.244.0.0/22. Each pod subnet has an
//! `unreachable` route, which applies if no better route exists.
//!
//! After a boot, pods may start before the daemon `cnm-kubernetes`. So the daemon saves the subnets in a file, from
//! which the plugin `ptp` adds the same routes.

use std::path::Path;
use std::{fs, io};

use ipnet::IpNet;
use linux::Linux;
use model::{Change, Route};
use system::file::{self, Access, Durability};

use crate::configuration::NETWORK;
use crate::device;
use crate::node::{Node, Nodes};
use crate::underlay::Underlay;

/// The file that lists the subnets of the cluster's pods.
pub(crate) const FILE: &str = "/var/lib/cni/cnm-pod-subnets";
/// Neighbouring IPv4 `podCIDRs` are merged into one subnet with one `unreachable` route, but never into a subnet larger
/// than a /16. The route also blocks the gaps between the `podCIDRs`, and larger gaps could contain the addresses of
/// services or other machines.
const SHORTEST_IPV4_PREFIX: u8 = 16;
/// Neighbouring IPv6 `podCIDRs` are never merged into a subnet larger than a /48.
const SHORTEST_IPV6_PREFIX: u8 = 48;

/// Computes the subnets that get an `unreachable` route on the node `local`. They cover the `podCIDRs` of all `nodes`.
///
/// `previous` is the result of the last call. Its subnets are kept, so that the `podCIDRs` of deleted nodes stay
/// covered. `underlay` has the LANs and addresses that the nodes themselves use.
pub(crate) fn plan(local: &Node, nodes: &Nodes, underlay: &Underlay, previous: Vec<IpNet>) -> Vec<IpNet> {
    // Start afresh if the previous subnets do not contain this node's podCIDR, because the node may have joined another
    // cluster since.
    let is_same_cluster = previous.iter().any(|subnet| subnet.contains(&local.pod_cidrs[0]));
    let mut subnets = if is_same_cluster { previous } else { Vec::new() };
    // Remove any subnet that overlaps the nodes' own LANs or addresses (`underlay`), because its `unreachable` route
    // would cut off the machines there.
    subnets.retain(|subnet| underlay.find_overlap(*subnet).is_none());

    for node in nodes.values() {
        for pod_cidr in &node.pod_cidrs {
            // An `unreachable` route must not cut off machines in the nodes' own LANs (`underlay`). So skip a podCIDR
            // that contains such a LAN or one of the underlay's addresses.
            //
            // A podCIDR may also lie inside a LAN, like 10.0.5.0/24 in 10.0.0.0/16. If its node runs cnm, these
            // addresses are routed to that node anyway, so the `unreachable` route does no harm. Otherwise skip the
            // podCIDR.
            let runs_cnm = node.advertisement.is_some();
            let conflict = if runs_cnm { underlay.find_within(*pod_cidr) } else { underlay.find_overlap(*pod_cidr) };
            if conflict.is_none() {
                subnets.push(pod_cidr.trunc());
            }
        }
    }
    subnets.retain(|subnet| has_pods_in_family(local, *subnet));
    join(subnets, underlay)
}

/// Whether the pod subnets can stay as they are after `node` was added or changed. `subnets` are the current pod
/// subnets, which have `unreachable` routes on this node (`local`). They must cover the `podCIDRs` of `node`, and must
/// not cover any of its host addresses.
pub(crate) fn are_valid_for(subnets: &[IpNet], local: &Node, node: &Node) -> bool {
    let is_covered = |part: IpNet| subnets.iter().any(|subnet| subnet.contains(&part));
    let mut pod_cidrs = node.pod_cidrs.iter().copied().filter(|pod_cidr| has_pods_in_family(local, *pod_cidr));
    pod_cidrs.all(is_covered) && !node.all_addresses().map(IpNet::from).any(is_covered)
}

fn has_pods_in_family(node: &Node, subnet: IpNet) -> bool {
    node.pod_cidrs.iter().any(|pod_cidr| pod_cidr.addr().is_ipv4() == subnet.addr().is_ipv4())
}

/// Merges neighbouring subnets into their smallest common supernet, unless it would overlap the nodes' own networks.
fn join(mut subnets: Vec<IpNet>, underlay: &Underlay) -> Vec<IpNet> {
    subnets.sort_unstable();
    let mut joined: Vec<IpNet> = Vec::new();
    for subnet in subnets {
        let shortest_prefix = if subnet.addr().is_ipv4() { SHORTEST_IPV4_PREFIX } else { SHORTEST_IPV6_PREFIX };
        if let Some(last) = joined.last_mut()
            && let Some(supernet) = common_supernet(*last, subnet, shortest_prefix)
            && (supernet == *last || underlay.find_overlap(supernet).is_none())
        {
            *last = supernet;
        } else {
            joined.push(subnet);
        }
    }
    IpNet::aggregate(&joined)
}

/// Returns the smallest subnet that contains `first` and `second`. `None` if that requires widening `first` to a prefix
/// shorter than `shortest_prefix`.
pub(crate) fn common_supernet(first: IpNet, second: IpNet, shortest_prefix: u8) -> Option<IpNet> {
    let mut supernet = first;
    while !supernet.contains(&second) {
        if supernet.prefix_len() <= shortest_prefix {
            return None;
        }
        supernet = supernet.supernet()?;
    }
    Some(supernet)
}

/// Adds an `unreachable` route for each of the pods' `subnets` that lacks one, and then deletes the outdated routes.
/// Returns the number of changes.
pub(crate) fn synchronize(kernel: &mut Linux, subnets: &[IpNet], main_routes: &[Route]) -> anyhow::Result<usize> {
    let existing = Vec::from_iter(main_routes.iter().filter(|route| route.is_last_resort_of(NETWORK)));
    let mut additions = Vec::new();
    for subnet in subnets {
        let route = Route::unreachable(NETWORK, *subnet);
        if !existing.contains(&&route) {
            additions.push(Change::AddRoute(route));
        }
    }
    let added = device::apply(kernel, &additions)?;

    let outdated = existing.into_iter().filter(|route| !subnets.contains(&route.dst));
    let deletions = Vec::from_iter(outdated.cloned().map(Change::DeleteRoute));
    Ok(added + device::apply(kernel, &deletions)?)
}

/// Reads the subnets that [`save`] has written.
pub(crate) fn load() -> io::Result<Vec<IpNet>> {
    let content = match fs::read(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        content => content?,
    };
    Ok(String::from_utf8_lossy(&content).lines().filter_map(|line| line.parse().ok()).collect())
}

/// Writes the subnets to [`FILE`], unless the file is already up to date.
pub(crate) fn save(subnets: &[IpNet]) -> io::Result<()> {
    let text = String::from_iter(subnets.iter().map(|subnet| format!("{subnet}\n")));
    if fs::read_to_string(FILE).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let path = Path::new(FILE);
    file::replace(path, &path.with_extension("new"), text.as_bytes(), Access::Public, Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Vec<IpNet> {
        list.split_whitespace().map(|subnet| subnet.parse().unwrap()).collect()
    }

    #[test]
    fn pod_subnets_include_deleted_nodes_and_exclude_other_networks() {
        let underlay = Underlay { networks: parse("10.1.2.0/24"), addresses: [[10, 2, 2, 9].into()].into() };
        for (pod_cidrs, previous, expected) in [
            ("10.244.1.0/24 10.244.2.0/24", "", "10.244.0.0/22"),
            ("10.244.1.0/24", "10.244.0.0/20", "10.244.0.0/20"),
            ("10.244.1.0/24", "10.42.0.0/20", "10.244.1.0/24"),
            ("10.64.0.0/24 10.100.0.0/24", "", "10.64.0.0/24 10.100.0.0/24"),
            ("10.1.0.0/24 10.1.1.0/24 10.1.2.0/24 10.1.3.0/24", "", "10.1.0.0/23 10.1.3.0/24"),
            ("10.2.1.0/24 10.2.3.0/24", "10.2.0.0/22", "10.2.1.0/24 10.2.3.0/24"),
        ] {
            let local = Node { pod_cidrs: parse(pod_cidrs), ..Node::default() };
            let nodes = Nodes::from([(String::new(), local.clone())]);
            assert_eq!(plan(&local, &nodes, &underlay, parse(previous)), parse(expected));
            assert_eq!(plan(&local, &nodes, &underlay, parse(expected)), parse(expected));
        }
    }
}
