//! Derives the configuration of `overlay-agent` from the Kubernetes nodes, and recognises hosts whose node was deleted.
//!
//! The agents call the nodes *hosts*.
//!
//! COMPAT(0.2.0): the mode `overlay` exists for the clusters that were installed with that release.

use std::net::{IpAddr, SocketAddr};

use agent_protocol::status::Host;
use anyhow::Context;
use pod_routes::{Node, Nodes};
use serde_json::json;

/// The number of nodes in each of the two groups of seeds. With the nodes sorted by name, one group starts at the first
/// node, and the other starts after the agent's own node.
const SEEDS_PER_GROUP: usize = 3;

/// Returns the content of `overlay-agent.toml` for the node `name`. `key` is the cluster's secret key, and `metrics` is
/// the address at which the agent serves its metrics.
///
/// The node's address is on the first line, which the caller compares to detect an address change.
///
/// # Errors
/// If the node has no address yet.
pub fn agent_configuration(nodes: &Nodes, name: &str, key: &str, metrics: SocketAddr) -> anyhow::Result<String> {
    let address = nodes.get(name).and_then(|node| node.addresses.first());
    let address = *address
        .with_context(|| format!("node {name} has no InternalIP and no ExternalIP; set kubelet's --node-ip"))?;

    // Quote the values as JSON, whose strings and arrays are also valid TOML.
    let seeds = json!(seeds(nodes, name, address));
    let name = json!(name);
    let key = json!(key.trim());
    Ok(format!("address = \"{address}\"\nname = {name}\nseeds = {seeds}\nkey = {key}\nmetrics = \"{metrics}\"\n"))
}

/// Returns the seeds of the node `name`. `node_address` is that node's own address.
///
/// With the nodes sorted by name, the seeds are:
///
/// - The first three nodes. All agents contact these nodes, so the cluster learns about a new node at once.
/// - The three nodes after `name`. They keep the cluster connected while the first three nodes are down.
fn seeds(nodes: &Nodes, name: &str, node_address: IpAddr) -> Vec<IpAddr> {
    let address_of =
        |node: &Node| node.addresses.iter().copied().find(|address| address.is_ipv4() == node_address.is_ipv4());
    let all_addresses = nodes.values().filter_map(address_of);
    let successors = nodes.iter().filter(|(other, _)| other.as_str() > name).filter_map(|(_, node)| address_of(node));

    let mut seeds: Vec<IpAddr> = all_addresses
        .take(SEEDS_PER_GROUP)
        .chain(successors.take(SEEDS_PER_GROUP))
        .filter(|seed| *seed != node_address)
        .collect();
    seeds.sort_unstable();
    seeds.dedup();
    seeds
}

/// Whether `host`, an entry in the list of hosts that `overlay-agent` reports, is stale. It is stale if the Kubernetes
/// node with the host's name was deleted, or has a different address or `podCIDR` than the host.
#[must_use]
pub fn is_stale(nodes: &Nodes, host: &Host) -> bool {
    // If several hosts have the same name, `overlay-agent` reports each as `NAME (ADDRESS)`. Node names contain no
    // spaces, so the first word is the node's name.
    let name = host.name.split(' ').next().unwrap_or_default();
    nodes.get(name).is_none_or(|node| {
        !node.addresses.contains(&host.address.ip())
            || host.subnets.iter().any(|subnet| !node.pod_cidrs.iter().any(|pod_cidr| pod_cidr.contains(subnet)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics() -> SocketAddr {
        ([127, 0, 0, 1], 9794).into()
    }

    fn nodes(count: u8) -> Nodes {
        let node = |number| Node {
            addresses: vec![[192, 0, 2, number].into(), format!("2001:db8::{number}").parse().unwrap()],
            pod_cidrs: vec![format!("10.244.{number}.0/24").parse().unwrap()],
            ..Node::default()
        };
        (1..=count).map(|number| (format!("node{number}"), node(number))).collect()
    }

    #[test]
    fn seeds_are_the_first_nodes_and_the_following_ones() {
        let seeds = |count, name| {
            let text = agent_configuration(&nodes(count), name, "key", metrics()).unwrap();
            text.lines().find_map(|line| line.strip_prefix("seeds = ")).unwrap().replace("192.0.2.", "")
        };
        assert_eq!(seeds(1, "node1"), "[]");
        assert_eq!(seeds(9, "node2"), r#"["1","3","4","5"]"#);
        assert_eq!(seeds(9, "node5"), r#"["1","2","3","6","7","8"]"#);
        assert_eq!(seeds(9, "node9"), r#"["1","2","3"]"#);
    }

    #[test]
    fn the_secret_cannot_add_settings() {
        let text = agent_configuration(&nodes(1), "node1", "a\"\ninsecure = true\n", metrics()).unwrap();
        assert!(text.contains(r#"key = "a\"\ninsecure = true""#), "{text}");
    }

    #[test]
    fn a_host_is_stale_if_its_node_is_deleted_or_replaced() {
        let is_stale = |name: &str, address: &str, subnet: &str| {
            let address = format!("{address}:4794");
            let host =
                json!({"name": name, "address": address, "alive": false, "silenceSeconds": 9, "subnets": [subnet]});
            is_stale(&nodes(2), &serde_json::from_value(host).unwrap())
        };
        assert!(!is_stale("node2", "192.0.2.2", "10.244.2.0/24"));
        assert!(!is_stale("node2 (192.0.2.2)", "192.0.2.2", "10.244.2.0/24"));
        assert!(is_stale("node3", "192.0.2.3", "10.244.3.0/24"));
        assert!(is_stale("node2", "192.0.2.2", "10.244.7.0/24"));
        assert!(is_stale("node2 (192.0.2.7)", "192.0.2.7", "10.244.2.0/24"));
    }
}
