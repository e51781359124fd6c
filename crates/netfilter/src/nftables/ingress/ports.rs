//! The ports that this host publishes for the containers of all hosts.
//!
//! Each port has a chain with one rule for each family. It lists the containers, and a hash of the client's address and
//! port selects one. That is the same for all packets of a connection, so they reach the same container even if
//! `conntrack --flush` has deleted the kernel's list of connections.
//!
//! `overlay-agent` writes these rules, and an upgrade of the tables leaves them alone: they follow from what the agent
//! knows.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use model::{Family, KernelError, Protocol, is_ingress_address};

use crate::nftables::definition::{INET, map};
use crate::nftables::ingress::{LOCAL_PORTS, LOCAL_PORTS_BASE};
use crate::nftables::port_maps::{self, CONDITIONAL, keep_loopback, maps};
use crate::nftables::required::Required;
use crate::nftables::ruleset::look_up;
use crate::wire::{
    ANONYMOUS, DataType, Element, Expression, FIRST, Key, MAX_STEPS, Nft, Question, Rule, Selector, Set, Step, Value,
    Verdict, register,
};

/// Protocol and port -> the chain of the port.
static PORTS: Set = map("ingress_ports", &[DataType::Protocol, DataType::Port]);
const COMMENT: &str = "ports that all hosts of an overlay publish";
/// The most containers of a port, for each family. All are in one transaction, which must fit into the socket's buffer.
const TARGETS: usize = 800;

/// The containers of an overlay that have a port of all its hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortTargets {
    /// Name of the overlay's bridge.
    pub device: String,
    /// The addresses of the containers, with the ports there. Those of containers on other hosts are ingress addresses.
    pub targets: BTreeSet<SocketAddr>,
}

/// The ports by protocol and number.
pub type IngressPorts = BTreeMap<(Protocol, u16), PortTargets>;

fn chain_name((protocol, port): (Protocol, u16)) -> String {
    format!("ingress-{protocol}-{port}")
}

fn port_key((protocol, port): (Protocol, u16)) -> Key {
    Key::default().bytes(&[protocol.number()]).bytes(&port.to_be_bytes())
}

/// The port of an element of [`PORTS`].
fn port_of(element: &Element) -> Option<(Protocol, u16)> {
    let [protocol, _, _, _, high, low, ..] = element.key[..] else { return None };
    Some((Protocol::of_number(protocol)?, u16::from_be_bytes([high, low])))
}

/// The element by which packets to a port find its chain.
fn element(port: (Protocol, u16)) -> Element {
    Element { verdict: Some(Verdict::Jump(chain_name(port))), ..Element::new(&PORTS, port_key(port)) }
}

/// The list of containers in a rule: anonymous set number `number` of the transaction.
fn targets_set(family: Family, number: u32) -> &'static Set {
    // Elements refer to their set as long as the program runs, so each is created once.
    static ALL: Mutex<BTreeMap<(Family, u32), &'static Set>> = Mutex::new(BTreeMap::new());
    let value: &[DataType] =
        if family.is_v6() { &[DataType::Ipv6, DataType::Port] } else { &[DataType::Ipv4, DataType::Port] };
    let value = Value::Data(value);
    let set =
        Set { table: INET, name: ANONYMOUS, key: &[DataType::Integer], value, intervals: false, anonymous: number };
    let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
    all.entry((family, number)).or_insert_with(|| Box::leak(Box::new(set)))
}

/// The steps that write the chain of a port again. `number` is the next free number of an anonymous set.
fn write_chain(port: (Protocol, u16), targets: &BTreeSet<SocketAddr>, number: &mut u32) -> Vec<Step> {
    let name = chain_name(port);
    let mut steps = vec![Step::EnsureChain(INET, name.clone()), Step::FlushChain(INET, name.clone())];
    for family in Family::BOTH {
        let of_family = targets.iter().filter(|target| Family::of(target.ip()) == family);
        let targets: Vec<&SocketAddr> = of_family.take(TARGETS).collect();
        if targets.is_empty() {
            continue;
        }

        // The kernel's hash has at least two values.
        let slots = targets.len().max(2);
        let set = targets_set(family, *number);
        *number += 1;
        steps.extend([Step::AddRule(INET, name.clone(), keep_loopback(family)), Step::AddSet(set)]);
        steps.extend(targets.iter().cycle().take(slots).zip(0_u32..).map(|(target, slot)| {
            let data = Key::default().address(target.ip()).bytes(&target.port().to_be_bytes()).done();
            Step::AddElement(Element { data, ..Element::new(set, Key::default().bytes(&slot.to_ne_bytes())) })
        }));

        let address = if family.is_v6() { DataType::Ipv6 } else { DataType::Ipv4 }.length();
        let rule = Rule::default().family(family).l4proto(port.0.number()).then([
            Expression::Load(Selector::saddr(family), FIRST),
            Expression::Load(Selector::SPORT, register(address)),
            Expression::Hash { length: (address + DataType::Port.length()) as u32, modulus: slots as u32 },
            Expression::Lookup(set),
            Expression::Dnat { family },
        ]);
        steps.push(Step::AddRule(INET, name.clone(), rule.comment("the containers that publish the port")));
    }
    steps
}

/// The elements by which containers of the overlay are masqueraded when they use a port that leads to another host.
fn hairpins(ports: &IngressPorts) -> Vec<Element> {
    let elements = ports.iter().flat_map(|((protocol, _), port)| {
        let remote = port.targets.iter().filter(|target| is_ingress_address(target.ip()));
        remote.map(|target| {
            let key = Key::default().ifname(&port.device).address(target.ip()).bytes(&[protocol.number()]);
            Element::new(&maps(Family::of(target.ip())).hairpins, key.bytes(&target.port().to_be_bytes()))
        })
    });
    elements.collect()
}

/// The elements of [`LOCAL_PORTS`].
fn local_ports(ports: &IngressPorts) -> impl Iterator<Item = Element> {
    let local = ports.iter().filter(|(_, port)| port.targets.iter().any(|target| !is_ingress_address(target.ip())));
    local.map(|(port, _)| Element::new(&LOCAL_PORTS, port_key(*port)))
}

/// Whether an element of `hairpins4` or `hairpins6` is for an ingress address.
fn is_remote(element: &Element) -> bool {
    let address = element.key.get(DataType::Ifname.length()..).unwrap_or_default();
    let v4 = || address.get(..4).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok()).map(IpAddr::from);
    let v6 = || address.get(..16).and_then(|bytes| <[u8; 16]>::try_from(bytes).ok()).map(IpAddr::from);
    let is_v6 = element.set.name == maps(Family::V6).hairpins.name;
    (if is_v6 { v6() } else { v4() }).is_some_and(is_ingress_address)
}

/// Publishes exactly these ports. `earlier` are those of the last call; their rules are written again only if some are
/// missing. Returns the ports whose rules were written or deleted.
pub(crate) fn set(
    nft: &mut Nft,
    earlier: &IngressPorts,
    wanted: &IngressPorts,
) -> Result<BTreeSet<(Protocol, u16)>, KernelError> {
    let mut written = BTreeSet::new();
    if wanted.is_empty() && nft.elements(&[&PORTS])?.is_empty() {
        return Ok(written);
    }

    let mut is_complete = false;
    while !is_complete {
        let mut changed = Vec::new();
        nft.transact(|nft| {
            changed.clear();
            let names: Vec<String> = wanted.keys().copied().map(chain_name).collect();
            let questions: Vec<Question<'_>> = names.iter().map(|name| Question::Chain(INET, name)).collect();
            let base = Required { bases: vec![&port_maps::BASE, &LOCAL_PORTS_BASE], ..Required::default() };
            let seen = look_up(nft, &base, &questions)?;
            let mut steps = seen.create_chains(nft)?;

            let existing: HashMap<Vec<u8>, Element> =
                nft.elements(&[&PORTS])?.into_iter().map(|element| (element.key.clone(), element)).collect();
            if !nft.rules(INET, CONDITIONAL)?.iter().any(|rule| rule.comment == COMMENT) {
                let rule = Rule::default().lookup(&[Selector::L4PROTO, Selector::DPORT], &PORTS).comment(COMMENT);
                // Ports with conditions come first, because they are more specific.
                steps.extend([Step::AddSet(&PORTS), Step::AddRule(INET, CONDITIONAL.into(), rule)]);
            }

            let mut elements = replace_elements(nft, wanted)?;
            if elements.len() > MAX_STEPS {
                elements.truncate(MAX_STEPS);
                steps.append(&mut elements);
                return Ok((Some(seen.generation), steps));
            }
            steps.append(&mut elements);

            let mut number = 1;
            for ((port, PortTargets { targets, .. }), answer) in wanted.iter().zip(&seen.answers) {
                let jump = element(*port);
                let has_rules = answer.chain().is_some_and(|chain| chain.uses > 1);
                let is_known =
                    earlier.get(port).is_some_and(|previous| previous.targets == *targets) || written.contains(port);
                if !(is_known && has_rules) {
                    steps.extend(write_chain(*port, targets, &mut number));
                    changed.push(*port);
                }
                if !existing.contains_key(&jump.key) {
                    steps.push(Step::AddElement(jump));
                }
                if steps.len() > MAX_STEPS {
                    break;
                }
            }

            is_complete = steps.len() <= MAX_STEPS;
            if is_complete {
                let keys: HashSet<Vec<u8>> = wanted.keys().map(|port| element(*port).key).collect();
                for old in existing.into_values().filter(|element| !keys.contains(&element.key)) {
                    let chain = old.target().map(str::to_owned);
                    changed.extend(port_of(&old));
                    steps.push(Step::DeleteElement(old));
                    steps.extend(chain.map(|name| Step::DeleteChain(INET, name)));
                }
            }
            Ok((Some(seen.generation), steps))
        })?;
        written.extend(changed);
    }
    Ok(written)
}

/// The steps after which the sets have exactly the [`hairpins`] and [`local_ports`] of these ports.
fn replace_elements(nft: &mut Nft, wanted: &IngressPorts) -> Result<Vec<Step>, KernelError> {
    let place = |element: Element| ((element.set.name, element.key.clone()), element);
    // Several ports of the host may lead to one port of a container.
    let mut wanted: BTreeMap<_, Element> = hairpins(wanted).into_iter().chain(local_ports(wanted)).map(place).collect();
    let mut steps = Vec::new();
    let existing = nft.elements(&Family::BOTH.map(|family| &maps(family).hairpins))?.into_iter();
    for (place, element) in existing.filter(is_remote).chain(nft.elements(&[&LOCAL_PORTS])?).map(place) {
        if wanted.remove(&place).is_none() {
            steps.push(Step::DeleteElement(element));
        }
    }
    steps.extend(wanted.into_values().map(Step::AddElement));
    Ok(steps)
}
