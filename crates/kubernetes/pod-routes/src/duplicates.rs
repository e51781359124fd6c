//! Decides which node keeps a `podCIDR` that several nodes have. All nodes come to the same result.
//!
//! The *later* node starts no pod, and the other nodes do not route to it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::Problem;

use crate::node::Nodes;

/// A node's `podCIDR` that overlaps the `podCIDR` of an earlier node.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_problem())]
pub struct DuplicatePodCidr {
    pod_cidr: IpNet,
    later: String,
    earlier: String,
}

impl DuplicatePodCidr {
    /// Returns the problem that the other nodes report. It is not critical, because their own pods work.
    pub(crate) fn to_problem(&self) -> Problem {
        let Self { pod_cidr, later, earlier } = self;
        Problem::error(
            format!(
                "the podCIDR {pod_cidr} of node {later} overlaps the podCIDR of node {earlier}, so {later} starts no pod"
            ),
            format!(
                "if {earlier} has left the cluster, run `kubectl delete node {earlier}`; otherwise drain {later}, run \
                 `kubectl delete node {later}`, and restart its kubelet"
            ),
        )
    }
}

/// Returns the later nodes, by name.
///
/// A node on which cnm has run is earlier than all others, because it may have pods. Otherwise the older Node object is
/// the earlier one.
#[must_use]
pub fn find_duplicates(nodes: &Nodes) -> BTreeMap<String, DuplicatePodCidr> {
    let mut by_age = Vec::from_iter(nodes);
    by_age.sort_by_key(|(_, node)| (node.advertisement.is_none(), node.created_at));

    let mut duplicates = BTreeMap::new();
    // The earlier nodes' podCIDRs, which are disjoint, by their first address.
    let mut taken: BTreeMap<IpAddr, (IpNet, &String)> = BTreeMap::new();
    for (name, node) in by_age {
        let overlap = node.pod_cidrs.iter().find_map(|&pod_cidr| {
            let (_, (other, earlier)) = taken.range(..=pod_cidr.broadcast()).next_back()?;
            let overlaps = other.broadcast() >= pod_cidr.network();
            overlaps.then(|| DuplicatePodCidr { pod_cidr, later: name.clone(), earlier: (*earlier).clone() })
        });
        if let Some(duplicate) = overlap {
            duplicates.insert(name.clone(), duplicate);
        } else {
            taken.extend(node.pod_cidrs.iter().map(|subnet| (subnet.network(), (*subnet, name))));
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Advertisement, Node};

    fn node(pod_cidrs: &str, created_at: i64, advertisement: Option<Advertisement>) -> Node {
        let pod_cidrs = pod_cidrs.split(' ').map(|subnet| subnet.parse().unwrap()).collect();
        Node { pod_cidrs, advertisement, created_at, ..Node::default() }
    }

    #[test]
    fn a_node_that_has_run_keeps_its_pod_cidr_and_otherwise_the_older_one() {
        let has_run = Some(Advertisement::default());
        let nodes = [
            ("a", node("10.1.0.0/24", 2, None)),
            ("b", node("10.1.0.0/24", 1, None)),
            ("c", node("10.2.0.0/16", 1, None)),
            ("d", node("10.2.7.0/24 fd00:2::/64", 9, has_run)),
            ("e", node("10.2.8.0/24 fd00:3::/64", 9, None)),
            ("f", node("10.4.0.0/24 fd00:2::/80", 9, None)),
        ];
        let duplicates = find_duplicates(&nodes.into_iter().map(|(name, node)| (name.to_owned(), node)).collect());
        let pairs = Vec::from_iter(duplicates.values().map(|pair| (&*pair.later, &*pair.earlier)));
        assert_eq!(pairs, [("a", "b"), ("c", "d"), ("f", "d")]);
    }
}
