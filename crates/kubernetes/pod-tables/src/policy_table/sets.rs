//! The nftables sets with which the rules of Kubernetes NetworkPolicies match packets.
//!
//! A policy rule consists of [`Condition`]s, such as "the peer is one of these pods" or "the port is in this range".
//! The kernel checks a condition by one set look-up.
//!
//! Each condition has a number N, which is part of the names of its sets. There are four kinds of sets:
//!
//! - `peers4-N` has the addresses of the pods that a selector matches, or one of several selectors.
//! - `named_port4-N` has pairs of a pod's address and the number that a named port has in that pod.
//! - `blocks4-N` has the address ranges of an `ipBlock`.
//! - `ports-N` has port ranges, and serves both address families.
//!
//! The sets for IPv6 have a 6 in their names instead of the 4.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::Family;
use model::pod_policy::{Condition, Direction, Member, Ruleset};
use nf_tables::definition::set;
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{Element, Key, Rule, Selector, Set, intern, octets};

use super::layout::{TABLE, numbered_name};

/// The nftables sets for one condition of a NetworkPolicy rule.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConditionSets {
    /// The number at the end of the sets' names.
    pub(super) number: u32,
    by_family: [&'static Set; 2],
}

impl ConditionSets {
    pub(super) fn new(condition: &Condition, number: u32) -> Self {
        let is_named_port = condition.named_port_protocol().is_some();
        let by_family = Family::BOTH.map(|family| {
            let (prefix, key): (_, &'static [DataType]) = match (condition, family) {
                (Condition::AddressRanges(_), Family::V4) => ("blocks4", &[Ipv4]),
                (Condition::AddressRanges(_), Family::V6) => ("blocks6", &[Ipv6]),
                (Condition::PortRanges(..), _) => ("ports", &[Port]),
                (_, Family::V4) if is_named_port => ("named_port4", &[Ipv4, Port]),
                (_, Family::V6) if is_named_port => ("named_port6", &[Ipv6, Port]),
                (_, Family::V4) => ("peers4", &[Ipv4]),
                (_, Family::V6) => ("peers6", &[Ipv6]),
            };
            let intervals = matches!(condition, Condition::AddressRanges(_) | Condition::PortRanges(..));
            intern(numbered_name(prefix, number), |name| Set { table: TABLE, intervals, ..set(name, key) })
        });
        Self { number, by_family }
    }

    /// Returns the IPv4 and the IPv6 set, or the single set that serves both families.
    pub(super) fn all(&self) -> &[&'static Set] {
        if self.by_family[0] == self.by_family[1] { &self.by_family[..1] } else { &self.by_family }
    }

    fn set_for(self, address: IpAddr) -> &'static Set {
        self.by_family[Family::of(address) as usize]
    }

    /// Returns the set element for a pod. Its key is `address . port` in a set for a named port, and just the address
    /// in a set of peers.
    pub(super) fn element(self, (address, port): Member) -> Element {
        let set = self.set_for(address);
        let key = Key::default().address(address);
        Element::new(set, if set.key.contains(&Port) { key.bytes(&port.to_be_bytes()) } else { key })
    }

    /// Returns all elements that the sets must have.
    pub(super) fn elements<'a>(
        self,
        condition: &'a Condition,
        ruleset: &'a Ruleset,
    ) -> Box<dyn Iterator<Item = Element> + 'a> {
        match condition {
            Condition::Peers(_) | Condition::NamedPort(..) | Condition::Union(_) => {
                Box::new(ruleset.members[condition].iter().map(move |member| self.element(*member)))
            }
            Condition::AddressRanges(ranges) => Box::new(
                ranges
                    .iter()
                    .map(move |&(first, last)| Element::range(self.set_for(first), octets(first), octets(last))),
            ),
            Condition::PortRanges(_, ranges) => {
                Box::new(ranges.iter().map(move |range| port_range(self.by_family[0], *range)))
            }
        }
    }

    /// Appends the set look-up that tests `condition` to a rule for packets of `family`.
    pub(super) fn look_up(self, rule: Rule, condition: &Condition, direction: Direction, family: Family) -> Rule {
        let set = self.by_family[family as usize];
        if let Condition::PortRanges(protocol, _) = condition {
            return rule.l4proto(protocol.number()).lookup(&[Selector::DPORT], set);
        }
        if let Some(protocol) = condition.named_port_protocol() {
            return rule.l4proto(protocol.number()).lookup(&[Selector::daddr(family), Selector::DPORT], set);
        }
        let peer = if direction == Direction::Ingress { Selector::saddr(family) } else { Selector::daddr(family) };
        rule.lookup(&[peer], set)
    }
}

/// Returns the element of `set` for an inclusive range of ports.
pub(super) fn port_range(set: &'static Set, (first, last): (u16, u16)) -> Element {
    Element::range(set, first.to_be_bytes().into(), last.to_be_bytes().into())
}

/// Returns the conditions of all allow rules and indexes in `ruleset`, without duplicates.
pub(super) fn conditions(ruleset: &Ruleset) -> BTreeSet<&Condition> {
    let mut conditions = BTreeSet::new();
    for filter in ruleset.filters.keys() {
        conditions.extend(filter.permits.iter().flat_map(|permit| &permit.conditions));
        conditions.extend(filter.index.iter().flat_map(|index| &index.conditions));
    }
    conditions
}
