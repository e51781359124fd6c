//! Builds the [`Index`] of each filter that has many permits.
//!
//! An index leads from the destination port to the peers that are allowed there. Many groups of peers are joined into a
//! *union*, which the kernel checks by one look-up. But a union is a copy of its groups' addresses, so two measures
//! keep the copies few:
//!
//! - A permit is filed under the aligned port ranges that make up its ports, and not under each port. A port is in 17
//!   aligned ranges, however many ranges of the policies overlap there.
//! - Groups are joined only if they are used alike. A group of 50,000 pods that each filter or each port allows stays
//!   apart from the groups that only one of them allows, so that all share its set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use model::Protocol;
use model::pod_policy::{Allowed, Condition, Direction, Filter, Index, Member, Permit, UnionParts};

use crate::group::Group;
use crate::pod::PortName;
use crate::ranges;

/// The largest number of permits for which a filter gets no index. So few permits cost no more time than an index.
const MAX_PLAIN_PERMITS: usize = 8;
/// A list of terms becomes at most this many conditions for groups, and as many for `ipBlock`s.
const MAX_CONDITIONS: usize = 3;
/// The largest number of set elements in all indexes of a node. A filter whose index would exceed it gets none.
const MAX_ELEMENTS: usize = 1_000_000;

/// The destination ports for which an index checks a list of terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// All ports of all protocols.
    AnyPort,
    /// The named ports of egress rules. Their numbers depend on the peer, so the terms themselves check the port.
    NamedPorts(Protocol),
    /// An aligned range of ports.
    Ports(Protocol, (u16, u16)),
}

/// What a permit demands of the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Term<'a> {
    condition: &'a Condition,
    /// The address ranges in which the peer must be, too. Only a named port of an `ipBlock` has them.
    within: Option<&'a [(IpAddr, IpAddr)]>,
}

/// A list of terms, of which a connection must meet one.
type Terms<'a> = BTreeSet<Term<'a>>;

/// The permits of one filter by their scope, before their terms are joined.
#[derive(Debug, Default)]
pub(crate) struct Draft<'a> {
    terms: BTreeMap<Scope, Terms<'a>>,
    /// The scopes in which every peer is allowed. They are not in `terms`.
    open_scopes: BTreeSet<Scope>,
}

impl<'a> Draft<'a> {
    /// Files the permits of `filter`, whose pods have `named_ports`. Returns `None` if the filter needs no index.
    pub(crate) fn new(
        filter: &'a Filter,
        named_ports: &[(PortName, u16)],
        groups: &BTreeMap<Condition, Group>,
    ) -> Option<Self> {
        if filter.permits.len() <= MAX_PLAIN_PERMITS {
            return None;
        }

        let mut draft = Self::default();
        for permit in &filter.permits {
            let (peer, port) = split_conditions(permit);
            let peer_term = peer.map(|condition| Term { condition, within: None });
            match port {
                None => draft.add(Scope::AnyPort, peer_term),
                Some(Condition::PortRanges(protocol, port_ranges)) => {
                    for range in port_ranges.iter().copied().flat_map(ranges::split_aligned) {
                        draft.add(Scope::Ports(*protocol, range), peer_term);
                    }
                }
                Some(condition) => {
                    let Some(Group::NamedPort(_, name)) = groups.get(condition) else { continue };
                    if filter.direction == Direction::Ingress {
                        for (_, number) in named_ports.iter().filter(|(other, _)| other == name) {
                            draft.add(Scope::Ports(name.protocol, (*number, *number)), peer_term);
                        }
                    } else {
                        // A selector needs no check of its own: the named port's members are the selected pods.
                        let within = peer.and_then(address_ranges);
                        draft.add(Scope::NamedPorts(name.protocol), Some(Term { condition, within }));
                    }
                }
            }
        }
        draft.terms.retain(|scope, _| !draft.open_scopes.contains(scope));
        Some(draft)
    }

    /// Allows the peers of `term` in `scope`, or all peers if there is no term.
    fn add(&mut self, scope: Scope, term: Option<Term<'a>>) {
        match term {
            Some(term) => self.terms.entry(scope).or_default().insert(term),
            None => self.open_scopes.insert(scope),
        };
    }

    /// Returns the index. `joined` has the conditions for each list of terms.
    fn finish(&self, joined: &BTreeMap<&Terms<'a>, Vec<Condition>>) -> Index {
        let by_scope = Vec::from_iter(self.terms.iter().map(|(scope, terms)| (*scope, &joined[terms])));
        let conditions = BTreeSet::from_iter(by_scope.iter().flat_map(|(_, conditions)| *conditions));
        let conditions = Vec::from_iter(conditions.into_iter().cloned());

        let mut allowed = BTreeMap::from_iter(self.open_scopes.iter().map(|scope| (*scope, Allowed::All)));
        for (scope, in_scope) in by_scope {
            let positions = in_scope.iter().filter_map(|condition| conditions.binary_search(condition).ok());
            allowed.insert(scope, Allowed::AnyOf(positions.collect()));
        }

        let without_port = allowed.iter().filter(|(scope, _)| !matches!(scope, Scope::Ports(..)));
        let without_port = unite(without_port.map(|(_, allowed)| allowed));
        Index { conditions, without_port, ports: flatten_ports(&allowed) }
    }
}

/// Returns the index for each of the node's filters. `members` has the members of all groups, and `address_count` is
/// the number of addresses from which they are chosen.
pub(crate) fn build(
    drafts: &[Option<Draft<'_>>],
    members: &BTreeMap<Condition, BTreeSet<Member>>,
    address_count: usize,
) -> Vec<Option<Index>> {
    let lists = BTreeSet::from_iter(drafts.iter().flatten().flat_map(|draft| draft.terms.values()));
    let mut uses: BTreeMap<Term<'_>, Vec<usize>> = BTreeMap::new();
    for (number, terms) in lists.iter().enumerate() {
        for term in *terms {
            uses.entry(*term).or_default().push(number);
        }
    }
    let joined = BTreeMap::from_iter(lists.into_iter().map(|terms| (terms, join(terms, &uses))));

    let mut indexes = Vec::from_iter(drafts.iter().map(|draft| Some(draft.as_ref()?.finish(&joined))));
    let mut counted = BTreeSet::new();
    let mut element_count = 0;
    for entry in &mut indexes {
        let Some(index) = entry else { continue };
        let new = index.conditions.iter().filter(|condition| !counted.contains(*condition));
        let added: usize = new.map(|condition| estimate_copies(condition, members, address_count)).sum();
        if element_count + added > MAX_ELEMENTS {
            *entry = None;
        } else {
            element_count += added;
            counted.extend(index.conditions.iter().cloned());
        }
    }
    indexes
}

/// Returns how many set elements `condition` adds to those that the groups have anyway.
fn estimate_copies(
    condition: &Condition,
    members: &BTreeMap<Condition, BTreeSet<Member>>,
    address_count: usize,
) -> usize {
    match condition {
        Condition::Union(parts) => address_count.min(parts.keys().map(|part| members[part].len()).sum()),
        Condition::AddressRanges(ranges) => ranges.len(),
        Condition::Peers(_) | Condition::NamedPort(..) | Condition::PortRanges(..) => 0,
    }
}

/// Returns a permit's condition on the peer, and its condition on the port.
fn split_conditions(permit: &Permit) -> (Option<&Condition>, Option<&Condition>) {
    let is_port = |condition: &&Condition| matches!(condition, Condition::PortRanges(..) | Condition::NamedPort(..));
    let peer = permit.conditions.iter().find(|condition| !is_port(condition));
    (peer, permit.conditions.iter().find(is_port))
}

fn address_ranges(condition: &Condition) -> Option<&[(IpAddr, IpAddr)]> {
    if let Condition::AddressRanges(ranges) = condition { Some(ranges) } else { None }
}

/// Joins a list of terms into a few conditions. `uses` has, for each term, the numbers of the lists that contain it.
fn join<'a>(terms: &Terms<'a>, uses: &BTreeMap<Term<'a>, Vec<usize>>) -> Vec<Condition> {
    let (blocks, groups): (Vec<Term<'a>>, _) = terms.iter().partition(|term| address_ranges(term.condition).is_some());
    let mut conditions = Vec::new();
    for bundle in bundle_by_use(&blocks, uses) {
        let all_ranges = bundle.iter().filter_map(|term| address_ranges(term.condition)).flatten();
        conditions.push(Condition::AddressRanges(ranges::merge(all_ranges.copied().collect())));
    }
    conditions.extend(bundle_by_use(&groups, uses).iter().map(|bundle| join_groups(bundle)));
    conditions
}

/// Divides `terms` into at most [`MAX_CONDITIONS`] bundles, so that other lists are likely to have the same bundles.
fn bundle_by_use<'a>(terms: &[Term<'a>], uses: &BTreeMap<Term<'a>, Vec<usize>>) -> Vec<Vec<Term<'a>>> {
    // Terms that are in the same lists form the same bundle in each of them.
    let mut by_lists: BTreeMap<&[usize], Vec<Term<'a>>> = BTreeMap::new();
    for term in terms {
        by_lists.entry(&uses[term]).or_default().push(*term);
    }
    if by_lists.len() <= MAX_CONDITIONS {
        return by_lists.into_values().collect();
    }

    // Otherwise, separate the terms that are in fewer than 16 lists, in fewer than 256, and in more.
    let mut by_magnitude: BTreeMap<usize, Vec<Term<'a>>> = BTreeMap::new();
    for (lists, terms) in by_lists {
        let magnitude = (lists.len().ilog(16) as usize).min(MAX_CONDITIONS - 1);
        by_magnitude.entry(magnitude).or_default().extend(terms);
    }
    by_magnitude.into_values().collect()
}

/// Returns a condition that a connection meets if it meets one of `terms`, which must all refer to groups.
fn join_groups(terms: &[Term<'_>]) -> Condition {
    if let [Term { condition, within: None }] = terms {
        return (*condition).clone();
    }

    let mut parts = UnionParts::new();
    for term in terms {
        let part = parts.entry(term.condition.clone()).or_insert(Some(Vec::new()));
        match (part.as_mut(), term.within) {
            (Some(ranges), Some(within)) => ranges.extend(within),
            _ => *part = None,
        }
    }
    for part in parts.values_mut() {
        *part = part.take().map(ranges::merge);
    }
    Condition::Union(Arc::new(parts))
}

/// Returns what at least one of the `entries` allows.
fn unite<'a>(entries: impl Iterator<Item = &'a Allowed>) -> Allowed {
    let mut positions = BTreeSet::new();
    for entry in entries {
        match entry {
            Allowed::All => return Allowed::All,
            Allowed::AnyOf(more) => positions.extend(more),
        }
    }
    Allowed::AnyOf(positions)
}

/// Turns the aligned port ranges in `allowed`, which may contain each other, into ranges that do not overlap.
fn flatten_ports(allowed: &BTreeMap<Scope, Allowed>) -> BTreeMap<Protocol, BTreeMap<(u16, u16), Allowed>> {
    // The ports at which an aligned range begins, or before which one ends.
    let mut boundaries: BTreeMap<Protocol, BTreeSet<u16>> = BTreeMap::new();
    for scope in allowed.keys() {
        if let Scope::Ports(protocol, (first, last)) = *scope {
            boundaries.entry(protocol).or_default().extend([Some(first), last.checked_add(1)].into_iter().flatten());
        }
    }

    let mut ports = BTreeMap::new();
    for (protocol, boundaries) in boundaries {
        let mut starts = Vec::new();
        for port in boundaries {
            let entries = ranges::aligned_around(port).filter_map(|range| allowed.get(&Scope::Ports(protocol, range)));
            starts.push((port, unite(entries)));
        }
        starts.dedup_by(|(_, next), (_, previous)| next == previous);

        let mut port_ranges = BTreeMap::new();
        for (position, (first, entry)) in starts.iter().enumerate() {
            let last = starts.get(position + 1).map_or(u16::MAX, |(next, _)| next - 1);
            if *entry != Allowed::AnyOf(BTreeSet::new()) {
                port_ranges.insert((*first, last), entry.clone());
            }
        }
        ports.insert(protocol, port_ranges);
    }
    ports
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_filter_gets_no_index_if_its_unions_would_exceed_the_limit() {
        // Each filter has ten groups of its own, which together have 40 % of the elements that are allowed.
        let addresses = (0..MAX_ELEMENTS as u32 / 25).map(|number| (IpAddr::from(Ipv4Addr::from(number)), 0));
        let addresses = BTreeSet::from_iter(addresses);
        let mut members = BTreeMap::new();
        let filters = [0, 1, 2].map(|filter| {
            let mut permits = Vec::new();
            for group in 0..10 {
                let condition = Condition::Peers(format!("{filter} {group}"));
                members.insert(condition.clone(), addresses.clone());
                permits.push(Permit { origin: String::new(), conditions: vec![condition] });
            }
            Filter { direction: Direction::Ingress, policies: Vec::new(), permits, index: None }
        });

        let drafts = filters.each_ref().map(|filter| Draft::new(filter, &[], &BTreeMap::new()));
        let indexes = build(&drafts, &members, MAX_ELEMENTS);
        assert_eq!(Vec::from_iter(indexes.iter().map(Option::is_some)), [true, true, false]);
    }
}
