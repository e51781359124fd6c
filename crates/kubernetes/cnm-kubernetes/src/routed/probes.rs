//! Finds out whether the pods of other nodes can be reached, by pinging those nodes.
//!
//! A ping from this node's gateway address (the first address of its `podCIDR`) to another node's gateway address takes
//! the same path as pods' packets. The pings are as large as the pods' MTU, so they also reveal a path whose MTU is too
//! small.
//!
//! The daemon sends one round of pings in each iteration of its reconciliation loop. A round pings the next few nodes
//! in turn (the *sample*), and also the addresses that have not replied in the previous round.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};

use model::interface::first_address;
use model::{Family, Problem, Severity};
use pod_routes::{Nodes, Path, Wiring};
use system::message::and_more;

use super::ping::{NO_PADDING, ping_all};

/// How many nodes are pinged in each reconciliation round. Successive rounds cycle through all nodes.
const SAMPLE_SIZE: usize = 16;
/// The maximum number of addresses that are pinged again in the next round, because they have missed a ping.
const MAX_REPEATED_TARGETS: usize = 64;
/// After this number of rounds without a reply, a node counts as unreachable.
const UNREACHABLE_AFTER_MISSES: u8 = 4;

/// An address to ping: another node's gateway address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ProbeTarget {
    node: String,
    gateway: IpAddr,
    transport: Transport,
}

/// How pods' packets travel to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Transport {
    Tunnel,
    DirectRoute,
}

/// The state of the reachability check: which nodes to ping next, and which nodes have missed pings.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// The name of the last node in the previous round's sample. The next round continues with the nodes whose names
    /// sort after this name.
    cursor: String,
    /// For each target that has missed its last ping, the number of rounds without a reply.
    misses: BTreeMap<ProbeTarget, u8>,
    /// The addresses that have just answered a small ping, but not a ping of the pods' full MTU.
    replied_only_to_small: BTreeSet<IpAddr>,
    /// For each address family, the address of one other node that has answered the latest pings.
    pub(crate) reachable: Vec<IpAddr>,
    /// Whether this node has ever received a reply to its pings, or has ever had no other node to ping, as in a
    /// single-node cluster. cnm's pod is unready while this is false.
    has_been_connected: bool,
}

impl Probes {
    /// Runs one round of pings, and returns the problems that the pings reveal. Blocks for less than two seconds per
    /// address family.
    ///
    /// # Errors
    /// If the process lacks the capability `NET_RAW`.
    pub(crate) fn run(&mut self, wiring: &Wiring, nodes: &Nodes) -> anyhow::Result<Vec<Problem>> {
        let sample = self.next_sample(wiring, nodes);
        self.misses.retain(|target, _| targets_of(&target.node, wiring, nodes).contains(target));
        let gateways = BTreeSet::from_iter(sample.iter().chain(self.misses.keys()).map(|target| target.gateway));

        self.replied_only_to_small.clear();
        self.reachable.clear();
        let mut replied = BTreeSet::new();
        for source in wiring.pod_cidrs.iter().copied().filter_map(first_address) {
            let destinations = gateways.iter().copied().filter(|gateway| gateway.is_ipv4() == source.is_ipv4());
            let replied_to_large = ping_all(source, destinations.clone(), wiring.mtu)?;
            // Send small pings to the gateways that have not replied, to tell an MTU problem from an unreachable node.
            let silent = destinations.filter(|gateway| !replied_to_large.contains(gateway));
            self.replied_only_to_small.extend(ping_all(source, silent, NO_PADDING)?);
            self.reachable.extend(replied_to_large.first());
            replied.extend(replied_to_large);
        }
        let problems = self.evaluate_replies(&sample, &replied, wiring.advertisement.tunnel_port());
        // If a rule has taken the pings, advice about the network between the nodes would be wrong.
        let severity = if problems.iter().any(Problem::is_critical) { Severity::Critical } else { Severity::Error };
        Ok(self.find_diversion(wiring, severity)?.map_or(problems, |problem| vec![problem]))
    }

    /// Returns a problem if a policy routing rule takes the packets for an unreachable node's pods.
    fn find_diversion(&self, wiring: &Wiring, severity: Severity) -> anyhow::Result<Option<Problem>> {
        for ProbeTarget { node, gateway, .. } in self.unreachable_targets() {
            for &pod_cidr in wiring.pod_cidrs.iter().filter(|subnet| subnet.addr().is_ipv4() == gateway.is_ipv4()) {
                let pods = format!("the pods of node {node}");
                let problem = pod_routes::find_diversion(pod_cidr, *gateway, &pods, severity)?;
                if problem.is_some() {
                    return Ok(problem);
                }
            }
        }
        Ok(None)
    }

    /// Returns the number of nodes that count as unreachable.
    pub(crate) fn unreachable_nodes(&self) -> usize {
        BTreeSet::from_iter(self.unreachable_targets().map(|target| &target.node)).len()
    }

    fn unreachable_targets(&self) -> impl Iterator<Item = &ProbeTarget> {
        self.misses.iter().filter(|(_, misses)| **misses >= UNREACHABLE_AFTER_MISSES).map(|(target, _)| target)
    }

    /// Returns the addresses to ping on the next `SAMPLE_SIZE` nodes. Nodes are taken round-robin, sorted by name.
    fn next_sample(&mut self, wiring: &Wiring, nodes: &Nodes) -> Vec<ProbeTarget> {
        let after_cursor = wiring.peers.range::<String, _>((Excluded(&self.cursor), Unbounded));
        let ring = after_cursor.chain(&wiring.peers).take(wiring.peers.len());
        let sample: Vec<ProbeTarget> = ring
            .map(|(name, _)| targets_of(name, wiring, nodes))
            .filter(|targets| !targets.is_empty())
            .take(SAMPLE_SIZE)
            .flatten()
            .collect();

        self.cursor = sample.last().map(|target| target.node.clone()).unwrap_or_default();
        sample
    }

    /// Records the replies of a round, and reports the unreachable nodes for each transport and address family.
    fn evaluate_replies(
        &mut self,
        sample: &[ProbeTarget],
        replied: &BTreeSet<IpAddr>,
        tunnel_port: u16,
    ) -> Vec<Problem> {
        self.count_misses(sample, replied);

        let mut problems = Vec::new();
        for transport in [Transport::Tunnel, Transport::DirectRoute] {
            for family in Family::BOTH {
                let is_in_group =
                    |target: &&ProbeTarget| target.transport == transport && Family::of(target.gateway) == family;
                let mut unreachable = self.unreachable_targets().filter(is_in_group);
                if let Some(first) = unreachable.next() {
                    let severity = severity(&Vec::from_iter(sample.iter().filter(is_in_group)), replied);
                    if self.replied_only_to_small.contains(&first.gateway) {
                        problems.push(describe_small_mtu(first, severity));
                    } else {
                        problems.push(describe_unreachable(first, unreachable.count(), tunnel_port, severity));
                    }
                }
            }
        }

        // Keep cnm's pod unready until the first reply arrives, by reporting a critical problem. The loop above reports
        // a node only after several missed pings. Without this extra problem, cnm's pod would be ready during the first
        // rounds even if this node can reach no other node.
        self.has_been_connected |= sample.is_empty() || !replied.is_empty();
        if !self.has_been_connected && !problems.iter().any(Problem::is_critical) {
            problems.push(Problem::critical(
                "no other node has answered a ping yet",
                "wait a few seconds: cnm keeps pinging, and then reports the nodes that it cannot reach",
            ));
        }
        problems
    }

    /// Updates `misses` after a round of pings. Forgets the targets that have replied, and adds the targets in `sample`
    /// that have not. Then counts one more miss for every target in `misses`.
    fn count_misses(&mut self, sample: &[ProbeTarget], replied: &BTreeSet<IpAddr>) {
        self.misses.retain(|target, _| !replied.contains(&target.gateway));
        for target in sample {
            if !replied.contains(&target.gateway) && self.misses.len() < MAX_REPEATED_TARGETS {
                self.misses.entry(target.clone()).or_default();
            }
        }
        for misses in self.misses.values_mut() {
            *misses = misses.saturating_add(1);
        }
    }
}

/// Returns the gateway addresses to ping on the node `name`. A node that is not `Ready` is not pinged.
fn targets_of(name: &str, wiring: &Wiring, nodes: &Nodes) -> Vec<ProbeTarget> {
    let Some(peer) = wiring.peers.get(name) else { return Vec::new() };
    if !nodes.get(name).is_some_and(|node| node.is_ready) {
        return Vec::new();
    }

    let mut targets = Vec::new();
    for (subnet, path) in &peer.routes {
        let transport = match path {
            Path::Tunnel => Transport::Tunnel,
            Path::Direct(_) => Transport::DirectRoute,
            Path::Unreachable => continue,
        };
        if let Some(gateway) = first_address(*subnet) {
            targets.push(ProbeTarget { node: name.to_owned(), gateway, transport });
        }
    }
    targets
}

/// Returns the severity of unanswered pings: `Critical` if most of the pinged nodes have not replied, else `Error`.
///
/// If a single missing reply were critical, one broken node would make cnm's pods on all other nodes unready.
fn severity(pinged: &[&ProbeTarget], replied: &BTreeSet<IpAddr>) -> Severity {
    let replies = pinged.iter().filter(|target| replied.contains(&target.gateway)).count();
    if replies * 2 < pinged.len() { Severity::Critical } else { Severity::Error }
}

fn describe_small_mtu(target: &ProbeTarget, severity: Severity) -> Problem {
    let msg =
        format!("the path to node {} carries small packets, but drops packets of the pods' full MTU", target.node);
    Problem::new(severity, msg, "lower cnm's setting `MTU`, or raise the MTU of the network between the nodes")
}

fn describe_unreachable(target: &ProbeTarget, further_nodes: usize, tunnel_port: u16, severity: Severity) -> Problem {
    let (path, advice) = match target.transport {
        Transport::DirectRoute => {
            let advice = "the network between the nodes may be dropping packets that have a pod's address: switch off \
                 the source address check in that network (for example, at your cloud provider), or set MODE to vxlan";
            ("by the direct route", advice.to_owned())
        }
        Transport::Tunnel => {
            let advice = format!("open UDP port {tunnel_port} between the nodes, and check cnm's pod on that node");
            ("through the tunnel", advice)
        }
    };
    let nodes = format!("node {}{}", target.node, and_more(further_nodes));
    let msg = format!("{nodes} cannot be reached {path}: {} does not answer pings", target.gateway);
    Problem::new(severity, msg, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the severities of the problems after `rounds` in which only the first `answering` nodes reply.
    fn evaluate_replies(nodes: u8, answering: usize, rounds: u8) -> Vec<Severity> {
        let target = |number| ProbeTarget {
            node: format!("node{number}"),
            gateway: [10, 1, number, 1].into(),
            transport: Transport::Tunnel,
        };
        let sample = Vec::from_iter((0..nodes).map(target));
        let answered = sample[..answering].iter().map(|target| target.gateway).collect();
        let mut probes = Probes::default();
        let all = Vec::from_iter((0..rounds).map(|_| probes.evaluate_replies(&sample, &answered, 4789)));
        all.last().unwrap().iter().map(|problem| problem.severity).collect()
    }

    #[test]
    fn a_node_is_ready_unless_most_other_nodes_are_unreachable() {
        assert_eq!(evaluate_replies(0, 0, 1), [], "alone");
        assert_eq!(evaluate_replies(2, 0, 1), [Severity::Critical], "not yet connected");
        assert_eq!(evaluate_replies(2, 1, UNREACHABLE_AFTER_MISSES - 1), [], "lost packets");
        assert_eq!(evaluate_replies(2, 1, UNREACHABLE_AFTER_MISSES), [Severity::Error]);
        assert_eq!(evaluate_replies(5, 2, UNREACHABLE_AFTER_MISSES), [Severity::Critical]);
    }
}
