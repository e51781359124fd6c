//! Writes the nftables rules for ingress ports.
//!
//! The map [`PORTS`] (`ingress_ports` in the kernel) sends each port's connections to a chain that load-balances
//! between the port's containers. A range of consecutive ports can share one chain. In these rules, a container on
//! another host appears with its ingress address.
//!
//! Besides that map, the ports have elements in these sets and maps:
//!
//! - `hairpins4` and `hairpins6`: the container ports for which connections from their own network are masqueraded.
//! - `LOCAL_PORTS`: the ports that have a container on this host.
//! - `RETRY_PORTS`: the TCP ports on which a refused connection gets a second try.
//! - `TARGET_PORTS`: the container port for each host port of a range.
//!
//! `overlay-agent` knows all ingress ports from the cluster's state, and passes the complete list on each update. This
//! module compares the list with the kernel's rules, and writes what is missing. That also restores rules that were
//! lost, for example when an upgrade changed the layout of cnm's tables.
//!
//! The changes for thousands of ports do not fit into one nftables transaction, and the agent may be killed between two
//! transactions. So the changes are ordered such that each transaction leaves working rules.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use itertools::Itertools;
use model::errno::{EBUSY, EEXIST, ENOENT};
use model::{Family, KernelError, Protocol, is_ingress_address};
use netlink::read_ip;
use nf_tables::definition::{INET, map};
use nf_tables::wire::{DataType, Element, Key, Nft, Request, Rule, Selector, Set, Step, Verdict};

use crate::nftables::ingress::chains::{PortChain, TARGET_PORTS, TRANSACTION_STEPS, port_chains, port_key};
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::ingress::{LOCAL_PORTS, LOCAL_PORTS_BASE, RETRY_BASE, RETRY_PORTS};
use crate::nftables::port_maps::{self, CONDITIONAL_CHAIN, maps};
use crate::nftables::ports::conditions::INGRESS_LOOKUP_COMMENT;
use crate::nftables::required::RequiredObjects;
use crate::nftables::ruleset::look_up;

/// Maps the protocol and number of an ingress port to the chain that load-balances the port's connections.
static PORTS: Set = map("ingress_ports", &[DataType::Protocol, DataType::Port]);
/// How many times [`set`] starts again if a transaction fails because another program has changed the same chains or
/// elements in the meantime.
const MAX_RACE_RETRIES: usize = 3;

/// A group of nftables operations that must be committed in the same transaction.
type Change = Vec<Step>;

/// Updates the firewall so that it publishes the `wanted` ingress ports, and no others. Returns the ports whose rules
/// were written or deleted.
///
/// `earlier` is the list that the previous call received as `wanted`. If a port is the same in both lists, its rules
/// are written only if they are missing in the kernel.
pub(crate) fn set(
    nft: &mut Nft,
    earlier: &IngressPorts,
    wanted: &IngressPorts,
) -> Result<BTreeSet<(Protocol, u16)>, KernelError> {
    let mut written = BTreeSet::new();
    if wanted.is_empty() && earlier.is_empty() && nft.elements(&[&PORTS])?.is_empty() {
        return Ok(written);
    }

    let earlier_chains = port_chains(earlier);
    let chains = port_chains(wanted);
    let mut races = 0;
    loop {
        create_bases(nft)?;
        // Add new elements before the rules that need them, and delete stale elements last.
        let (mut changes, stale) = plan_elements(nft, required_elements(wanted, &chains))?;
        changes.extend(plan_chains(nft, &earlier_chains, &chains, &mut written)?);
        changes.extend(stale);

        match commit(nft, changes) {
            Err(error) if matches!(error.errno, ENOENT | EBUSY | EEXIST) && races < MAX_RACE_RETRIES => races += 1,
            result => return result.map(|()| written),
        }
    }
}

/// Returns the ingress ports that the firewall currently publishes.
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<(Protocol, u16)>, KernelError> {
    Ok(nft.elements(&[&PORTS])?.iter().filter_map(port_of).collect())
}

/// Creates the sets, chains and rules that all ingress ports share, unless they exist already.
fn create_bases(nft: &mut Nft) -> Result<(), KernelError> {
    let required = RequiredObjects::of_bases(&[&port_maps::BASE, &LOCAL_PORTS_BASE, &RETRY_BASE]);
    nft.transact(|nft| {
        let snapshot = look_up(nft, &required, &[])?;
        let mut steps = snapshot.create_chains(nft)?;
        if !nft.rules(INET, CONDITIONAL_CHAIN)?.iter().any(|rule| rule.comment == INGRESS_LOOKUP_COMMENT) {
            let rule =
                Rule::default().lookup(&[Selector::L4PROTO, Selector::DPORT], &PORTS).comment(INGRESS_LOOKUP_COMMENT);
            // Add the rule at the end of the chain. The chain also has the rules for ports that `portmap` restricts
            // with `conditionsV4` or `conditionsV6`. These rules are more specific, and must match first.
            steps.extend([Step::AddSet(&PORTS), Step::AddRule(INET, CONDITIONAL_CHAIN.into(), rule)]);
        }
        Ok((Some(snapshot.generation), steps))
    })
}

/// Commits the changes in order, with as many per transaction as fit.
fn commit(nft: &mut Nft, changes: Vec<Change>) -> Result<(), KernelError> {
    let mut steps = Vec::new();
    for change in changes {
        if !steps.is_empty() && steps.len() + change.len() > TRANSACTION_STEPS {
            nft.commit(&std::mem::take(&mut steps))?;
        }
        steps.extend(change);
    }
    if steps.is_empty() { Ok(()) } else { nft.commit(&steps) }
}

/// Plans the changes that create the `wanted` load-balancing chains, point the map [`PORTS`] at them, and delete stale
/// chains. If a port's rules change, the port is added to `written`.
///
/// `earlier_chains` contains the chains of the previous update. If a chain has not changed since then, its rules are
/// written only if they are missing in the kernel.
fn plan_chains(
    nft: &mut Nft,
    earlier_chains: &BTreeMap<String, PortChain<'_>>,
    wanted: &BTreeMap<String, PortChain<'_>>,
    written: &mut BTreeSet<(Protocol, u16)>,
) -> Result<Vec<Change>, KernelError> {
    let replies = nft.ask(&wanted.keys().map(|name| Request::Chain(INET, name)).collect::<Vec<_>>())?.replies;
    let mut existing: BTreeMap<Vec<u8>, Element> =
        nft.elements(&[&PORTS])?.into_iter().map(|element| (element.key.clone(), element)).collect();
    // The map `PORTS` is enough to find all stale chains, because every chain has at least one map element that jumps
    // to it. A chain is created in the same transaction as its first element, and deleted together with its last.
    let jump_counts = existing.values().filter_map(Element::target).map(str::to_owned).counts();
    let (jumps_to_wanted, mut jumps_to_stale): (JumpCounts, JumpCounts) =
        jump_counts.into_iter().partition(|(chain, _)| wanted.contains_key(chain));

    let mut changes = Vec::new();
    let mut last_set_id = 0;
    for ((name, chain), reply) in wanted.iter().zip(replies) {
        // Find out whether the chain has rules, without listing them.
        let jump_count = jumps_to_wanted.get(name).copied().unwrap_or_default();
        let has_rules = reply.chain().is_some_and(|state| state.use_count as usize > jump_count);
        let mut change = Change::new();
        if !has_rules || earlier_chains.get(name) != Some(chain) {
            change = chain.plan_rules(&mut last_set_id);
            written.extend(chain.host_ports());
        }

        for port in chain.host_ports() {
            let jump = Element { verdict: Some(Verdict::Jump(name.clone())), ..Element::new(&PORTS, port_key(port)) };
            let old = existing.remove(&jump.key);
            if old.as_ref() != Some(&jump) {
                change.extend(old.into_iter().flat_map(|old| plan_jump_deletion(old, &mut jumps_to_stale)));
                change.push(Step::AddElement(jump));
            }
            // A chain can serve so many ports that their map elements do not fit into one transaction. So make a
            // separate `Change` for each port. The first of these also contains the chain's rules.
            if !change.is_empty() {
                changes.push(std::mem::take(&mut change));
            }
        }
    }

    written.extend(existing.values().filter_map(port_of));
    changes.extend(existing.into_values().map(|old| plan_jump_deletion(old, &mut jumps_to_stale)));
    Ok(changes)
}

/// How many elements of [`PORTS`] jump to each chain.
type JumpCounts = HashMap<String, usize>;

/// Plans to delete an element of the map `PORTS`. Also deletes the element's target chain, if that chain is stale and
/// no other element jumps to it.
fn plan_jump_deletion(element: Element, jumps_to_stale: &mut JumpCounts) -> Change {
    let chain = element.target().unwrap_or_default().to_owned();
    let mut change = vec![Step::DeleteElement(element)];
    if let Some(count) = jumps_to_stale.get_mut(&chain) {
        *count -= 1;
        if *count == 0 {
            change.push(Step::DeleteChain(INET, chain));
        }
    }
    change
}

/// Returns the port of an element of [`PORTS`].
fn port_of(element: &Element) -> Option<(Protocol, u16)> {
    // nftables pads each field of the key to four bytes.
    let [protocol, _, _, _, high, low, ..] = element.key[..] else { return None };
    Some((Protocol::of_number(protocol)?, u16::from_be_bytes([high, low])))
}

/// Returns the elements that the ingress `ports` need in `hairpins4`, `hairpins6`, `LOCAL_PORTS`, `RETRY_PORTS` and
/// `TARGET_PORTS`.
///
/// The elements of the main map [`PORTS`] are not included; `plan_chains` creates those.
fn required_elements(ports: &IngressPorts, chains: &BTreeMap<String, PortChain<'_>>) -> Vec<Element> {
    let mut elements: Vec<Element> = chains.values().flat_map(|chain| chain.target_ports(ports)).collect();
    for (&(protocol, number), port) in ports {
        // List the port's containers on other hosts in the set for hairpin NAT. If a client in the overlay connects to
        // the port, this host may redirect it to such a container. The container would reply directly to the client,
        // and bypass this host's NAT. Masquerading the connection makes the replies return through this host.
        for target in port.reachable().filter(|target| is_ingress_address(target.ip())) {
            let key = Key::default().ifname(&port.device).address(target.ip()).bytes(&[protocol.number()]);
            elements
                .push(Element::new(&maps(Family::of(target.ip())).hairpins, key.bytes(&target.port().to_be_bytes())));
        }
        if port.reachable().any(|target| !is_ingress_address(target.ip())) {
            elements.push(Element::new(&LOCAL_PORTS, port_key((protocol, number))));
        }
        if port.retries && protocol == Protocol::Tcp {
            elements.push(Element { key: number.to_be_bytes().into(), ..Element::new(&RETRY_PORTS, Key::default()) });
        }
    }
    elements
}

/// Plans the update of all ingress sets except the main map [`PORTS`]. Returns two lists of changes: the first adds or
/// replaces the `required` elements, and the second deletes stale elements.
fn plan_elements(nft: &mut Nft, required: Vec<Element>) -> Result<(Vec<Change>, Vec<Change>), KernelError> {
    let with_identity = |element: Element| ((element.set.name, element.key.clone()), element);
    // The sets `hairpins4` and `hairpins6` also have elements for the containers on this host. ADD and DEL maintain
    // those elements, so they must not be deleted as stale here.
    let hairpins = nft.elements(&Family::BOTH.map(|family| &maps(family).hairpins))?.into_iter().filter(is_remote);
    let mut existing: HashMap<_, Element> =
        hairpins.chain(nft.elements(&[&LOCAL_PORTS, &RETRY_PORTS, &TARGET_PORTS])?).map(with_identity).collect();

    // Remove duplicate elements, which arise if several host ports lead to the same container port.
    let required: HashMap<_, Element> = required.into_iter().map(with_identity).collect();
    let mut new = Vec::new();
    for (identity, element) in required {
        match existing.remove(&identity) {
            Some(old) if old.data == element.data => {}
            old => new.push(old.map(Step::DeleteElement).into_iter().chain([Step::AddElement(element)]).collect()),
        }
    }
    if !new.is_empty() {
        // Some of the new elements may belong to the map `TARGET_PORTS`, so first create that map if it is missing.
        // `create_bases` has already created the other sets.
        new.insert(0, vec![Step::AddSet(&TARGET_PORTS)]);
    }
    Ok((new, existing.into_values().map(|old| vec![Step::DeleteElement(old)]).collect()))
}

/// Whether an element of a set for hairpin NAT (`hairpins4` or `hairpins6`) is for a container on another host.
///
/// An element's key consists of an interface name, and a container's address, protocol and port. For a container on
/// another host, the address is an ingress address.
fn is_remote(element: &Element) -> bool {
    let address = element.key.get(DataType::Ifname.length()..).unwrap_or_default();
    let length = if element.set.name == maps(Family::V6).hairpins.name { 16 } else { 4 };
    address.get(..length).and_then(read_ip).is_some_and(is_ingress_address)
}
