//! Decides whether a node's ruleset allows a connection, as the kernel would decide for the connection's first packet.
//! This is needed for the connections that were opened while the kernel lacked the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::pod_policy::{Condition, Direction, Filter, Member, PodConnection, Ruleset};

use crate::cluster::Cluster;

/// Applies the ruleset of one node to connections.
#[derive(Debug)]
pub struct Evaluator<'a> {
    ruleset: &'a Ruleset,
    /// The local pods that have a filter, by address.
    pods: BTreeMap<IpAddr, IsolatedPod<'a>>,
}

#[derive(Debug)]
struct IsolatedPod<'a> {
    link: &'a str,
    filters: Vec<&'a Filter>,
}

impl<'a> Evaluator<'a> {
    /// Prepares the evaluation of `ruleset`, which must be the translation of `cluster`.
    #[must_use]
    pub fn new(cluster: &Cluster, ruleset: &'a Ruleset) -> Self {
        let mut pods: BTreeMap<IpAddr, IsolatedPod<'a>> = BTreeMap::new();
        for (filter, links) in &ruleset.filters {
            for link in links {
                for address in cluster.sandbox(link).into_iter().flat_map(|sandbox| &sandbox.addresses) {
                    let pod = pods.entry(*address).or_insert(IsolatedPod { link, filters: Vec::new() });
                    pod.filters.push(filter.as_ref());
                }
            }
        }
        Self { ruleset, pods }
    }

    /// Returns the addresses of the node's pods that a policy selects.
    #[must_use]
    pub fn isolated_addresses(&self) -> BTreeSet<IpAddr> {
        self.pods.keys().copied().collect()
    }

    /// Whether the filters of the node's pods allow `connection`. The caller must exempt the connections that the node
    /// itself opens.
    #[must_use]
    pub fn allows(&self, connection: PodConnection) -> bool {
        let client = self.pods.get(&connection.client.ip());
        let server = self.pods.get(&connection.server.ip());
        if client.zip(server).is_some_and(|(client, server)| client.link == server.link) {
            return true;
        }
        self.passes(client, Direction::Egress, connection) && self.passes(server, Direction::Ingress, connection)
    }

    fn passes(&self, pod: Option<&IsolatedPod<'a>>, direction: Direction, connection: PodConnection) -> bool {
        let filter = pod.and_then(|pod| pod.filters.iter().find(|filter| filter.direction == direction));
        let Some(filter) = filter else { return true };

        let peer = if direction == Direction::Ingress { connection.client.ip() } else { connection.server.ip() };
        let is_met = |condition: &Condition| self.meets(condition, peer, connection);
        filter.permits.iter().any(|permit| permit.conditions.iter().all(is_met))
    }

    fn meets(&self, condition: &Condition, peer: IpAddr, connection: PodConnection) -> bool {
        let port = connection.server.port();
        match condition {
            Condition::Peers(_) | Condition::NamedPort(..) | Condition::Union(_) => {
                let Some(protocol) = condition.named_port_protocol() else {
                    return self.has_member(condition, (peer, 0));
                };
                protocol.number() == connection.protocol && self.has_member(condition, (connection.server.ip(), port))
            }
            Condition::AddressRanges(ranges) => ranges.iter().any(|&(first, last)| (first..=last).contains(&peer)),
            Condition::PortRanges(protocol, ranges) => {
                protocol.number() == connection.protocol
                    && ranges.iter().any(|&(first, last)| (first..=last).contains(&port))
            }
        }
    }

    fn has_member(&self, condition: &Condition, member: Member) -> bool {
        self.ruleset.members.get(condition).is_some_and(|members| members.contains(&member))
    }
}
