//! Turns the entries of allow-lists into nftables sets. Entries may overlap, whereas a set's ranges must not.

use std::collections::BTreeMap;

use ipnet::IpNet;
use model::{AllowList, AllowedPeer, Family, KernelError, PortRange, Protocol};
use nf_tables::definition::set;
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{Element, Key, Operator, Rule, Selector, Set, Value, intern, octets};

use super::learned::{self, AddressRecord, NameGroup};

const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];
/// The most elements that a set of addresses with ports gets. Overlapping entries can multiply each other.
const MAX_ELEMENTS: usize = 30_000;

/// An inclusive range of ports.
type Ports = (u16, u16);

/// The sets of one network's lists. Each method `match_…` adds the sets that have elements, and returns a rule without
/// a verdict for each set.
pub(super) struct ListSets {
    prefix: String,
    pub(super) sets: Vec<&'static Set>,
    pub(super) elements: Vec<Element>,
}

impl ListSets {
    pub(super) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), sets: Vec::new(), elements: Vec::new() }
    }

    fn add(&mut self, purpose: &str, key: &'static [DataType], value: Value) -> &'static Set {
        let intervals = value == Value::None;
        let set = intern(format!("{}-{purpose}", self.prefix), |name| Set { intervals, value, ..set(name, key) });
        self.sets.push(set);
        set
    }

    /// Adds the set in which the rules note next hops. While it is full, destinations behind a new router are refused.
    pub(super) fn add_next_hops(&mut self, family: Family) -> &'static Set {
        let key = if family.is_v6() { &[Ipv6, Ipv6] } else { &[Ipv4, Ipv4] };
        self.add(&with_version("nexthops", family), key, Value::Limited { seconds: 1, size: 1024 })
    }

    /// Adds a set for each address family that `subnets` has.
    pub(super) fn add_addresses(&mut self, purpose: &str, subnets: &Vec<IpNet>) -> Vec<(Family, &'static Set)> {
        let mut sets = Vec::new();
        for subnets in IpNet::aggregate(subnets).chunk_by(|one, next| one.max_prefix_len() == next.max_prefix_len()) {
            let family = Family::of(subnets[0].addr());
            let key = if family.is_v6() { &[Ipv6] } else { &[Ipv4] };
            let set = self.add(&with_version(purpose, family), key, Value::None);
            for subnet in subnets {
                self.elements.push(Element::range(set, octets(subnet.network()), octets(subnet.broadcast())));
            }
            sets.push((family, set));
        }
        sets
    }

    /// Adds the sets for the names of `list`, with the addresses of `records`.
    pub(super) fn add_names(&mut self, list: &AllowList, records: &[AddressRecord]) {
        for group in NameGroup::all(list) {
            self.sets.extend(Family::BOTH.map(|family| group.set(&self.prefix, family)));
        }
        self.elements.extend(learned::elements(&self.prefix, list, records));
    }

    /// Returns a rule that matches the ports and the learned addresses of a `group`.
    pub(super) fn look_up_names(&self, group: NameGroup, family: Family) -> Rule {
        let rule = group.ports.map(match_range).unwrap_or_default();
        rule.lookup(&[Selector::ct_original_daddr(family)], group.set(&self.prefix, family))
    }

    /// Matches the ports that `list` allows for `peer`.
    pub(super) fn match_ports(&mut self, purpose: &str, list: &AllowList, peer: AllowedPeer) -> Vec<Rule> {
        if list.0.iter().any(|entry| entry.peer == peer && entry.ports.is_none()) {
            return vec![Rule::default()];
        }
        let mut rules = Vec::new();
        for protocol in PROTOCOLS {
            let Some(ranges) = ports_by_peer(list, protocol).remove(&peer) else { continue };
            let set = self.add(&format!("{purpose}-{protocol}"), &[Port], Value::None);
            for (first, last) in ranges {
                self.elements.push(Element::range(set, first.to_be_bytes().into(), last.to_be_bytes().into()));
            }
            rules.push(Rule::default().l4proto(protocol.number()).lookup(&[Selector::CT_ORIGINAL_DPORT], set));
        }
        rules
    }

    /// Matches the entries of `list` that have a subnet and ports.
    pub(super) fn match_addresses_with_ports(&mut self, list: &AllowList) -> Result<Vec<Rule>, KernelError> {
        let to_key = |address, port: u16| Key::default().address(address).bytes(&port.to_be_bytes()).into_bytes();
        let mut rules = Vec::new();
        for protocol in PROTOCOLS {
            let ranges = remove_overlaps(ports_by_peer(list, protocol))?;
            for ranges in ranges.chunk_by(|(one, _), (next, _)| one.max_prefix_len() == next.max_prefix_len()) {
                let family = Family::of(ranges[0].0.addr());
                let key = if family.is_v6() { &[Ipv6, Port] } else { &[Ipv4, Port] };
                let set = self.add(&with_version(&protocol.to_string(), family), key, Value::None);
                for &(subnet, (first, last)) in ranges {
                    let end = to_key(subnet.broadcast(), last);
                    self.elements.push(Element::range(set, to_key(subnet.network(), first), end));
                }
                let selectors = [Selector::ct_original_daddr(family), Selector::CT_ORIGINAL_DPORT];
                rules.push(Rule::default().l4proto(protocol.number()).lookup(&selectors, set));
            }
        }
        Ok(rules)
    }
}

/// Returns a rule that matches the connection's original destination port, without a set.
pub(super) fn match_range(PortRange { protocol, first, last }: PortRange) -> Rule {
    let port = Selector::CT_ORIGINAL_DPORT;
    let rule = Rule::default().l4proto(protocol.number());
    if first == last {
        return rule.is(port, first.to_be_bytes());
    }
    let rule = rule.compare(port, Operator::Greater, (first - 1).to_be_bytes().into());
    match last.checked_add(1) {
        Some(next) => rule.compare(port, Operator::Less, next.to_be_bytes().into()),
        None => rule,
    }
}

/// Appends the IP version to a set's name.
fn with_version(name: &str, family: Family) -> String {
    format!("{name}{}", if family.is_v6() { 6 } else { 4 })
}

/// Returns each peer's ports of one protocol, as sorted ranges that neither overlap nor touch.
fn ports_by_peer(list: &AllowList, protocol: Protocol) -> BTreeMap<AllowedPeer, Vec<Ports>> {
    let mut by_peer = BTreeMap::<_, Vec<Ports>>::new();
    for entry in &list.0 {
        let Some(ports) = entry.ports.filter(|ports| ports.protocol == protocol) else { continue };
        let ranges = by_peer.entry(entry.peer.clone()).or_default();
        match ranges.last_mut() {
            Some((_, last)) if ports.first <= last.saturating_add(1) => *last = ports.last.max(*last),
            _ => ranges.push((ports.first, ports.last)),
        }
    }
    by_peer
}

/// Returns each subnet's port ranges, without the ports that a larger subnet around it has.
fn remove_overlaps(by_peer: BTreeMap<AllowedPeer, Vec<Ports>>) -> Result<Vec<(IpNet, Ports)>, KernelError> {
    let mut disjoint = Vec::new();
    // A subnet sorts before the subnets inside of it.
    let mut enclosing: Vec<(IpNet, Vec<Ports>)> = Vec::new();
    for (peer, mut ranges) in by_peer {
        let AllowedPeer::Subnet(subnet) = peer else { continue };
        enclosing.retain(|(larger, _)| larger.contains(&subnet));
        for (_, covered) in &enclosing {
            ranges = ranges.into_iter().flat_map(|range| subtract(range, covered)).collect();
        }
        disjoint.extend(ranges.iter().map(|range| (subnet, *range)));
        enclosing.push((subnet, ranges));

        if disjoint.len() > MAX_ELEMENTS {
            let message = format!(
                "its overlapping entries divide each other into more than {MAX_ELEMENTS} port ranges; give the subnets \
                 around {subnet} fewer separate ports"
            );
            return Err(KernelError::other("apply allowTo", message));
        }
    }
    Ok(disjoint)
}

/// Returns the parts of a range that the sorted ranges `covered` do not have.
fn subtract((mut first, last): Ports, covered: &[Ports]) -> Vec<Ports> {
    let mut parts = Vec::new();
    let skipped = covered.partition_point(|(_, end)| *end < first);
    for &(start, end) in covered[skipped..].iter().take_while(|(start, _)| *start <= last) {
        if start > first {
            parts.push((first, start - 1));
        }
        if end >= last {
            return parts;
        }
        first = end + 1;
    }
    parts.push((first, last));
    parts
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_allowed_address_and_port_is_in_exactly_one_range(
            entries in vec((0u8..8, 29u8..=32, 65520u16.., 0u16..8), 1..12),
        ) {
            let entries = Vec::from_iter(entries.into_iter().map(|(host, length, first, more)| {
                (IpNet::new([10, 0, 0, host].into(), length).unwrap(), (first, first.saturating_add(more)))
            }));
            let text = String::from_iter(entries.iter().map(|(net, (first, last))| format!("{net}:{first}-{last},")));
            let list = AllowList::parse_option("allowTo", &text).unwrap();
            let disjoint = remove_overlaps(ports_by_peer(&list, Protocol::Tcp)).unwrap();
            for address in (0..9).map(|host| IpAddr::from([10, 0, 0, host])) {
                for port in 65519..=u16::MAX {
                    let has = |(net, (first, last)): &&(IpNet, Ports)| {
                        net.contains(&address) && (*first..=*last).contains(&port)
                    };
                    prop_assert_eq!(disjoint.iter().filter(has).count(), entries.iter().filter(has).count().min(1));
                }
            }
        }
    }
}
