//! The nftables sets with which the rules of Kubernetes NetworkPolicies match packets.
//!
//! A policy rule consists of [`Condition`]s, such as "the peer is one of these pods" or "the port is in this range".
//! The kernel checks a condition by one set look-up.
//!
//! Each condition has a number N, which is part of the names of its sets. There are four kinds of sets:
//!
//! - `peers4_N` has the addresses of the pods that a selector matches.
//! - `named_port4_N` has pairs of a pod's address and the number that a named port has in that pod.
//! - `blocks4_N` has the address ranges of an `ipBlock`.
//! - `ports_N` has port ranges, and serves both address families.
//!
//! The sets for IPv6 have a 6 in their names instead of the 4.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use model::Family;
use model::pod_policy::{Condition, Direction, Member, Ruleset};

use super::layout::TABLE;
use crate::nftables::definition::set;
use crate::wire::DataType::{self, Ipv4, Ipv6, Port};
use crate::wire::{Element, Key, Rule, Selector, Set};

/// The nftables sets for one condition of a NetworkPolicy rule.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConditionSets {
    /// The number at the end of the sets' names.
    pub(super) number: u32,
    by_family: [&'static Set; 2],
}

impl ConditionSets {
    pub(super) fn new(condition: &Condition, number: u32) -> Self {
        let by_family = Family::BOTH.map(|family| {
            let (prefix, key): (_, &'static [DataType]) = match (condition, family) {
                (Condition::Peers(_), Family::V4) => ("peers4", &[Ipv4]),
                (Condition::Peers(_), Family::V6) => ("peers6", &[Ipv6]),
                (Condition::NamedPort(..), Family::V4) => ("named_port4", &[Ipv4, Port]),
                (Condition::NamedPort(..), Family::V6) => ("named_port6", &[Ipv6, Port]),
                // cnm's netlink code can create a set of ranges only if the key is a concatenation of several fields.
                // These sets need just one field, so their key repeats it, as in `ip saddr . ip saddr`.
                (Condition::AddressRanges(_), Family::V4) => ("blocks4", &[Ipv4; 2]),
                (Condition::AddressRanges(_), Family::V6) => ("blocks6", &[Ipv6; 2]),
                // The key is the port twice, and the rule matches the protocol separately. The obvious key,
                // `meta l4proto . th dport`, would keep `nft -f` from restoring a saved ruleset: when nft 1.0.6 loads a
                // rule with that look-up, new kernels refuse the rule.
                (Condition::PortRanges(..), _) => ("ports", &[Port; 2]),
            };
            let intervals = matches!(condition, Condition::AddressRanges(_) | Condition::PortRanges(..));
            intern(format!("{prefix}_{number}"), |name| Set { table: TABLE, intervals, ..set(name, key) })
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
        let range = |set, first: Key, last: Key| Element { end: Some(last.into_bytes()), ..Element::new(set, first) };
        match condition {
            Condition::Peers(_) | Condition::NamedPort(..) => {
                Box::new(ruleset.members[condition].iter().map(move |member| self.element(*member)))
            }
            Condition::AddressRanges(ranges) => Box::new(ranges.iter().map(move |&(first, last)| {
                let key = |address| Key::default().address(address).address(address);
                range(self.set_for(first), key(first), key(last))
            })),
            Condition::PortRanges(_, ranges) => Box::new(ranges.iter().map(move |&(first, last)| {
                let key = |port: u16| Key::default().bytes(&port.to_be_bytes()).bytes(&port.to_be_bytes());
                range(self.by_family[0], key(first), key(last))
            })),
        }
    }

    /// Appends the set look-up that tests `condition` to a rule for packets of `family`.
    pub(super) fn look_up(self, rule: Rule, condition: &Condition, direction: Direction, family: Family) -> Rule {
        let set = self.by_family[family as usize];
        let peer = if direction == Direction::Ingress { Selector::saddr(family) } else { Selector::daddr(family) };
        match condition {
            Condition::Peers(_) => rule.lookup(&[peer], set),
            Condition::NamedPort(protocol, _) => {
                rule.l4proto(protocol.number()).lookup(&[Selector::daddr(family), Selector::DPORT], set)
            }
            Condition::AddressRanges(_) => rule.lookup(&[peer; 2], set),
            Condition::PortRanges(protocol, _) => rule.l4proto(protocol.number()).lookup(&[Selector::DPORT; 2], set),
        }
    }
}

/// Returns the conditions of all allow rules in `ruleset`, without duplicates.
pub(super) fn conditions(ruleset: &Ruleset) -> BTreeSet<&Condition> {
    ruleset.filters.keys().flat_map(|filter| &filter.permits).flat_map(|permit| &permit.conditions).collect()
}

/// Returns the definition of the set `name` as a `'static` reference. The first call for a name creates the definition
/// with `define` and leaks it; later calls return the same definition.
///
/// The leaked memory does not grow without limit, because new sets reuse the names of deleted sets, like `peers4_7`.
fn intern(name: String, define: impl FnOnce(&'static str) -> Set) -> &'static Set {
    static SETS: Mutex<BTreeMap<String, &'static Set>> = Mutex::new(BTreeMap::new());
    let mut sets = SETS.lock().unwrap_or_else(PoisonError::into_inner);
    sets.entry(name).or_insert_with_key(|name| Box::leak(Box::new(define(name.clone().leak()))))
}
