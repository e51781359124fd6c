//! Builds the chains and maps for the [`Index`] of a filter, which decides about a connection with few look-ups.
//!
//! - The chain `index-N` belongs to the filter with the number N. It checks the conditions that have no port number,
//!   and then looks the destination port up in one of the verdict maps `tcp_ports-N`, `udp_ports-N` and `sctp_ports-N`.
//! - These maps lead to *peer chains*, like `port_peers-9`, which check the peers that a range of ports allows. All
//!   ports and filters with the same peers share a peer chain.
//!
//! The chains return an allowed packet to the filter's chain, and drop all others. A pod's address is only in plain
//! sets, because the kernel validates the whole table whenever a verdict map gets an element.

use std::collections::{BTreeMap, BTreeSet};

use model::pod_policy::{Allowed, Condition, Direction, Index};
use model::{Family, Protocol};
use nf_tables::definition::{Chain, map};
use nf_tables::wire::{DataType, Element, Rule, Selector, Set, Verdict, intern};

use super::layout::{REFUSE, TABLE, numbered_name};
use super::sets::{ConditionSets, port_range};

const CHAIN_PREFIX: &str = "index";
const PEER_CHAIN_PREFIX: &str = "port_peers";
/// The end of a port map's name, before its number. The name begins with the protocol.
const PORT_MAP_SUFFIX: &str = "_ports";

/// Identifies a peer chain by its direction, and by the numbers of the sets in which it looks the peer up.
pub(super) type PeerChainKey = (Direction, Vec<u32>);

/// An [`Index`] together with the kernel's sets for its conditions.
pub(super) struct IndexObjects<'a> {
    index: &'a Index,
    direction: Direction,
    /// The sets for each of `index.conditions`.
    sets: Vec<ConditionSets>,
}

impl<'a> IndexObjects<'a> {
    pub(super) fn new(index: &'a Index, direction: Direction, sets: &BTreeMap<Condition, ConditionSets>) -> Self {
        Self { index, direction, sets: index.conditions.iter().map(|condition| sets[condition]).collect() }
    }

    /// Returns the peer chains that the index needs, each with the positions of its conditions.
    pub(super) fn peer_chains(&self) -> BTreeMap<PeerChainKey, &'a BTreeSet<usize>> {
        let mut chains = BTreeMap::new();
        for allowed in self.index.ports.values().flat_map(BTreeMap::values) {
            if let Allowed::AnyOf(positions) = allowed {
                chains.insert(self.peer_chain_key(positions), positions);
            }
        }
        chains
    }

    fn peer_chain_key(&self, positions: &BTreeSet<usize>) -> PeerChainKey {
        (self.direction, positions.iter().map(|position| self.sets[*position].number).collect())
    }

    /// Returns the peer chain with this `number`, which checks the conditions at `positions`.
    pub(super) fn peer_chain(&self, positions: &BTreeSet<usize>, number: u32) -> Chain {
        let mut rules = self.allow_any_of(positions, "on this port");
        rules.push(refuse(&format!("no policy allows this {} on this port", self.peer_role())));
        Chain { table: TABLE, name: numbered_name(PEER_CHAIN_PREFIX, number), hook: None, rules }
    }

    /// Returns the port maps of the filter with this `number`, each with its elements. `peer_chains` has the number of
    /// each peer chain.
    pub(super) fn port_maps(
        &self,
        number: u32,
        peer_chains: &BTreeMap<PeerChainKey, u32>,
    ) -> Vec<(&'static Set, Vec<Element>)> {
        let mut maps = Vec::new();
        for (protocol, ranges) in &self.index.ports {
            let map = port_map(*protocol, number);
            let mut elements = Vec::new();
            for (range, allowed) in ranges {
                let verdict = match allowed {
                    Allowed::All => Verdict::Return,
                    Allowed::AnyOf(positions) => {
                        Verdict::Goto(numbered_name(PEER_CHAIN_PREFIX, peer_chains[&self.peer_chain_key(positions)]))
                    }
                };
                elements.push(Element { verdict: Some(verdict), ..port_range(map, *range) });
            }
            maps.push((map, elements));
        }
        maps
    }

    /// Returns the chain `index-N` of the filter with this `number`.
    pub(super) fn chain(&self, number: u32) -> Chain {
        let role = self.peer_role();
        let mut rules = match &self.index.without_port {
            Allowed::All => vec![Rule::default().verdict(Verdict::Return).comment("a policy allows all connections")],
            Allowed::AnyOf(positions) => self.allow_any_of(positions, "on all ports"),
        };
        for protocol in self.index.ports.keys() {
            let packets = Rule::default().l4proto(protocol.number());
            let comment = format!("check the {role}s that the policies allow on this port; return allows all {role}s");
            rules.push(packets.lookup(&[Selector::DPORT], port_map(*protocol, number)).comment(&comment));
        }
        rules.push(refuse(&format!("no policy allows this {role} on this port")));
        Chain { table: TABLE, name: chain_name(number), hook: None, rules }
    }

    /// Returns the rules that allow a packet if it meets one of the conditions at `positions`. `ports` describes the
    /// ports for the rules' comments.
    fn allow_any_of(&self, positions: &BTreeSet<usize>, ports: &str) -> Vec<Rule> {
        let mut rules = Vec::new();
        for &position in positions {
            let condition = &self.index.conditions[position];
            let ports = if condition.named_port_protocol().is_some() { "on this named port" } else { ports };
            let comment = format!("a policy allows these {}s {ports}", self.peer_role());
            for family in Family::BOTH {
                let packets = Rule::default().family(family);
                let allowed = self.sets[position].look_up(packets, condition, self.direction, family);
                rules.push(allowed.verdict(Verdict::Return).comment(&comment));
            }
        }
        rules
    }

    const fn peer_role(&self) -> &'static str {
        match self.direction {
            Direction::Ingress => "client",
            Direction::Egress => "server",
        }
    }
}

/// Returns the name of the index's chain for the filter with this `number`.
pub(super) fn chain_name(number: u32) -> String {
    numbered_name(CHAIN_PREFIX, number)
}

/// Whether the set with this name is a port map.
pub(super) fn is_port_map(name: &str) -> bool {
    name.contains(PORT_MAP_SUFFIX)
}

/// Whether the chain with this name is the chain `index-N` of a filter.
pub(super) fn is_index_chain(name: &str) -> bool {
    name.starts_with(CHAIN_PREFIX)
}

fn port_map(protocol: Protocol, number: u32) -> &'static Set {
    let name = numbered_name(&format!("{protocol}{PORT_MAP_SUFFIX}"), number);
    intern(name, |name| Set { table: TABLE, intervals: true, ..map(name, &[DataType::Port]) })
}

fn refuse(comment: &str) -> Rule {
    Rule::default().verdict(Verdict::Jump(REFUSE.into())).comment(comment)
}
