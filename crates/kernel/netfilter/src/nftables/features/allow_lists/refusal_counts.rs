//! Counts the packets that the allow-lists refuse, in the kernel:
//!
//! - For `cnm refused`, dynamic sets count by container and destination what `allowTo` refuses.
//! - For the metrics, each list has counters. A counter restarts when its chain is written again.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use model::keys::firewall::ALLOW_TO;
use model::{ALLOW_LIST_KEYS, AllowEntry, AllowList, AllowedPeer, Family, KernelError, PortRange, Protocol};
use netlink::read_ip;
use nf_tables::definition::{INET, PROBE_TTL, set};
use nf_tables::private_table::{PrivateTable, commit_in_chunks};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{CountedElement, Element, Expression, Nft, Rule, Selector, Set, Step, Value, intern};

use super::ListsId;
use super::learned::RecordFile;
use super::refusals::{self, MAX_RECORDS, Refusal, RefusalKind};
use super::state_files::{self, SavedLists};

const TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns a network's set of refusals, which outlives changes of the list.
pub(super) fn set_of(id: &ListsId, family: Family) -> &'static Set {
    let (name, key): (_, &[DataType]) = match family {
        Family::V4 => ("refused4", &[Ipv4, Ipv4, DataType::Protocol, Port]),
        Family::V6 => ("refused6", &[Ipv6, Ipv6, DataType::Protocol, Port]),
    };
    let value = Value::Limited { seconds: TIMEOUT.as_secs(), size: MAX_RECORDS as u32 };
    intern(id.name(name), |name| Set { value, ..set(name, key) })
}

/// Returns the rules that count refused packets in the set. They have no verdict, because a rule stops matching when
/// its set is full.
pub(super) fn set_rules(id: &ListsId, family: Family) -> [Rule; 3] {
    let [tcp, udp] = [Protocol::Tcp, Protocol::Udp].map(Protocol::number);
    let real = || without_probes(family);
    let others = real().differs(Selector::L4PROTO, [tcp]).differs(Selector::L4PROTO, [udp]);
    let port = Selector::CT_ORIGINAL_DPORT;
    // ICMP's type is at the offset of the source port, so all pings share an element.
    [(real().l4proto(tcp), port), (real().l4proto(udp), port), (others, Selector::SPORT)].map(|(rule, port)| {
        let key = [Selector::ct_original_saddr(family), Selector::ct_original_daddr(family), Selector::L4PROTO, port];
        let set = set_of(id, family);
        rule.load_key(&key, set).then([Expression::CountInSet(set)]).comment("count for cnm refused, except probes")
    })
}

/// Reads what the kernel has counted for a network. Each `container` is an address.
pub fn read_counted_refusals(network: &str) -> Result<Vec<Refusal>, KernelError> {
    let mut refusals = Vec::new();
    for id in state_files::list_ids(network)? {
        let (mut nft, _) = Nft::open(&[])?;
        refusals.extend(read(&mut nft, &id)?.into_iter().map(|(_, refusal)| refusal));
    }
    Ok(refusals)
}

/// Gives the `refusals` of addresses the names that a network has learned for them since.
pub fn add_learned_names(network: &str, refusals: &mut [Refusal]) -> Result<(), KernelError> {
    for id in state_files::list_ids(network)? {
        let names = read_names(&id)?;
        for refusal in refusals.iter_mut().filter(|refusal| refusal.names.is_empty()) {
            let entries = AllowList::parse_option(ALLOW_TO.name, &refusal.destination).unwrap_or_default().0;
            if let [AllowEntry { peer: AllowedPeer::Subnet(subnet), .. }] = entries[..] {
                refusal.names = names.get(&subnet.addr()).cloned().unwrap_or_default();
            }
        }
    }
    Ok(())
}

/// Moves refusals from the sets to the file. `name_of` selects them, and returns the name for a container's address.
pub(crate) fn save(nft: &mut Nft, id: &ListsId, name_of: &dyn Fn(&str) -> Option<String>) -> Result<(), KernelError> {
    let mut steps = Vec::new();
    let mut saved = Vec::new();
    for (element, refusal) in read(nft, id)? {
        if let Some(container) = name_of(&refusal.container) {
            steps.push(Step::DeleteElement(element));
            saved.push(Refusal { container, ..refusal });
        }
    }
    if !saved.is_empty() {
        refusals::save(&refusals::directory(), id.network_hash(), RefusalKind::Address, saved)?;
    }
    commit_in_chunks(nft, &steps)
}

fn read(nft: &mut Nft, id: &ListsId) -> Result<Vec<(Element, Refusal)>, KernelError> {
    let counted =
        [nft.counted_elements(set_of(id, Family::V4))?, nft.counted_elements(set_of(id, Family::V6))?].concat();
    let now = SystemTime::now();
    let names = if counted.is_empty() { HashMap::new() } else { read_names(id)? };

    let mut refusals = Vec::new();
    for CountedElement { element, packets, remaining } in counted {
        let Some((source, address, ports)) = parse_key(&element.key) else { continue };
        // Skip multicast, which the container's kernel sends by itself.
        if address.is_multicast() {
            continue;
        }
        let refusal = Refusal {
            container: source.to_string(),
            destination: AllowEntry { peer: AllowedPeer::Subnet(address.into()), ports }.to_string(),
            names: names.get(&address).cloned().unwrap_or_default(),
            count: packets,
            last: now - TIMEOUT.saturating_sub(remaining),
        };
        refusals.push((element, refusal));
    }
    Ok(refusals)
}

/// Returns the latest names of each learned address. A container may have resolved a name in another of its networks.
fn read_names(id: &ListsId) -> Result<HashMap<IpAddr, Vec<String>>, KernelError> {
    const MAX_NAMES: usize = 4;
    let mut all = HashMap::new();
    if !SavedLists::read_by_id(id)?.is_some_and(|saved| saved.lists.has_names()) {
        return Ok(all);
    }
    // The network's own names come last, and so replace the others.
    for source in state_files::list_ids_by_hash("")?.iter().filter(|other| *other != id).chain([id]) {
        let mut by_address = HashMap::<_, Vec<String>>::new();
        for (name, address) in RecordFile::read(source)?.records.into_iter().rev() {
            let names = by_address.entry(address).or_default();
            if names.len() < MAX_NAMES {
                names.push(name);
            }
        }
        all.extend(by_address);
    }
    Ok(all)
}

/// Returns the source, the destination and the port.
fn parse_key(key: &[u8]) -> Option<(IpAddr, IpAddr, Option<PortRange>)> {
    let (addresses, &[protocol, _, _, _, high, low, _, _]) = key.split_last_chunk()?;
    let (source, destination) = addresses.split_at(addresses.len() / 2);
    let protocol = Protocol::of_number(protocol).filter(|protocol| *protocol != Protocol::Sctp);
    let ports = protocol.map(|protocol| PortRange::single(protocol, u16::from_be_bytes([high, low])));
    Some((read_ip(source)?, read_ip(destination)?, ports))
}

const COUNTER_COMMENT: &str = "count for the metrics, except probes";

/// The number of packets that an allow-list has refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusalCount {
    /// The network's name.
    pub network: String,
    /// The list's key.
    pub list: &'static str,
    /// The number of packets.
    pub packets: u64,
}

/// Returns a rule that matches all packets of a family except cnm's probes.
fn without_probes(family: Family) -> Rule {
    let ttl = Selector::ttl(family);
    Rule::default().family(family).differs(ttl, [PROBE_TTL]).differs(ttl, [PROBE_TTL - 1])
}

/// Returns the rule that counts the packets which reach the end of a list's chain.
pub(super) fn counter_rule(family: Family) -> Rule {
    without_probes(family).then([Expression::Counter]).comment(COUNTER_COMMENT)
}

/// Removes the counters from the description of each chain that has none in the kernel, like the chains of the last
/// release. Such lists hold all the same.
pub(crate) fn omit_absent_counters(nft: &mut Nft, lists: &mut PrivateTable) -> Result<(), KernelError> {
    for chain in &mut lists.chains {
        let wants_counters = chain.rules.iter().any(|rule| rule.comment == COUNTER_COMMENT);
        if wants_counters && nft.rules(INET, &chain.name)?.iter().all(|rule| rule.comment != COUNTER_COMMENT) {
            chain.rules.retain(|rule| rule.comment != COUNTER_COMMENT);
        }
    }
    Ok(())
}

/// Reads the counters of a network's lists.
pub fn count_refusals(network: &str) -> Result<Vec<RefusalCount>, KernelError> {
    let mut counts = Vec::new();
    for id in state_files::list_ids(network)? {
        let (mut nft, _) = Nft::open(&[])?;
        for list in ALLOW_LIST_KEYS {
            let counters = nft.rules(INET, &id.name(list))?.into_iter().filter_map(|rule| rule.packets);
            if let Some(packets) = counters.reduce(u64::saturating_add) {
                counts.push(RefusalCount { network: network.to_owned(), list, packets });
            }
        }
    }
    Ok(counts)
}
