//! The subnets of networks in the zones of firewalld, which drops what belongs to none of them.
//!
//! A call of firewalld takes longer than the rest of an ADD, so it is called once for each subnet, and again after
//! firewalld was reloaded. It can take many seconds, so it is never called under the host lock. Each member of a zone
//! has a lock of its own instead.

use std::collections::BTreeSet;

use model::{ForwardingBackend, Intent, KernelError, OwnerTag, ingress_addresses};
use system::lock::lock_zone_member;

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::firewalld::{self, Member, ZoneMembers};
use crate::forward_accept::ForwardAccept;
use crate::nftables::forward_filter::ZONED;
use crate::nftables::forwarding::{existing_accepts, zoned_element};
use crate::nftables::other_tables::ASK_FIREWALLD;
use crate::wire::cache::Cache;
use crate::wire::{Answer, Element, Nft, Question, Step};

/// The zone, unless a configuration names another one.
const ZONE: &str = "trusted";
/// The comment of an element of [`ZONED`] is this and the zone. Those of 22bfaad have none.
const ZONE_COMMENT: &str = "zone ";
/// The comment of an element whose member must still be removed from its zone is this, the hash of the
/// network that removes it, the member and the zone.
const LEAVING_COMMENT: &str = "leaving ";
/// The bit that such an element has in the handle of its key, so that ADD does not find it.
const LEAVING_HANDLE: u32 = 1 << 31;

/// What firewalld has said about subnets. Each change of its zones is a change of its table.
static DIFFERENCES: Cache<(String, Vec<Member>), String> = Cache::new();

/// The zone for the subnets in some intents, and whether the configuration demands firewalld.
fn zone(intents: &[Intent]) -> (&str, bool) {
    let mut zones = intents.iter().filter_map(|intent| match intent {
        Intent::Forward(forwarding) => {
            Some((&*forwarding.zone, forwarding.forwarding_backend == ForwardingBackend::Firewalld))
        }
        _ => None,
    });
    zones.next_back().unwrap_or((ZONE, false))
}

/// The subnets of some accept rules, and the bridges of overlays with `ingress`.
///
/// Packets through another host have the client's address. With `bridge-nf-call-iptables`, firewalld sees them on
/// their way through the bridge, and finds their zone only by the interface.
fn members(accepts: &[ForwardAccept]) -> Vec<Member> {
    let with_ingress = accepts.iter().filter(|accept| accept.subnet == ingress_addresses(accept.family()));
    let bridges: BTreeSet<String> = with_ingress.filter_map(|accept| accept.device.clone()).collect();
    let subnets = accepts.iter().map(|accept| Member::Source(accept.subnet));
    subnets.chain(bridges.into_iter().map(Member::Interface)).collect()
}

/// Whether the packets that a bridge forwards pass the chains for routed packets.
fn filters_bridged_packets() -> bool {
    ["iptables", "ip6tables"].iter().any(|name| {
        let value = std::fs::read(format!("/proc/sys/net/bridge/bridge-nf-call-{name}"));
        value.is_ok_and(|value| value.starts_with(b"1"))
    })
}

impl HostFirewall {
    /// Notes the subnets for [`HostFirewall::add_planned_members`]. `table` is the answer to [`ASK_FIREWALLD`].
    pub(super) fn plan_zone(
        &mut self,
        network: &str,
        intents: &[Intent],
        accepts: &[ForwardAccept],
        table: Option<&Answer>,
    ) {
        let (zone, is_demanded) = zone(intents);
        let handle = match table.and_then(Answer::table) {
            Some(handle) => handle,
            // firewalld has no table if its own backend is iptables.
            None if is_demanded => 0,
            None => return,
        };
        self.planned_members.push(ZoneMembers {
            network: network.to_owned(),
            zone: zone.to_owned(),
            handle,
            members: members(accepts),
        });
    }

    /// Adds the subnets of the last installation to their zone, if firewalld has not got them yet.
    pub(super) fn add_planned_members(&mut self) -> Result<(), KernelError> {
        let has_left_zone = self.has_left_zone;
        for ZoneMembers { network, zone, handle, members } in std::mem::take(&mut self.planned_members) {
            let nft = self.required_nft()?;
            let comment = format!("{ZONE_COMMENT}{zone}");
            let element =
                |member| Element { comment: comment.clone(), has_writer_mark: true, ..zoned_element(handle, member) };
            let elements: Vec<Element> = members.iter().map(element).collect();
            let answers = nft.ask(&elements.iter().map(Question::Element).collect::<Vec<_>>())?.answers;

            for ((member, element), answer) in members.iter().zip(&elements).zip(answers) {
                if is_added(&answer) && !has_left_zone {
                    continue;
                }
                let _lock = lock_zone_member(&member.name())?;
                // The previous holder of the lock may have added it.
                if has_left_zone || !is_added(&nft.ask(&[Question::Element(element)])?.answers[0]) {
                    add_member(nft, &network, member, element)?;
                }
            }
        }
        Ok(())
    }

    /// One sentence for each subnet that is not in the zone.
    pub(super) fn compare_zone(
        &mut self,
        intents: &[Intent],
        accepts: &[ForwardAccept],
    ) -> Result<Vec<String>, KernelError> {
        let (zone, is_demanded) = zone(intents);
        let nft = self.required_nft()?;
        let view = nft.ask(&[ASK_FIREWALLD])?;
        let has_table = view.answers.iter().any(Answer::exists);
        if !has_table && !is_demanded {
            return Ok(Vec::new());
        }

        // 22bfaad does not add the bridge, and its containers work as long as that is not needed.
        let mut members = members(accepts);
        members.retain(|member| matches!(member, Member::Source(_)) || filters_bridged_packets());

        let compare = || firewalld::compare(zone, &members);
        let differences = if has_table && nft.has_cache {
            DIFFERENCES.get((zone.to_owned(), members.clone()), view.generation, compare)?.to_vec()
        } else {
            compare()?
        };
        self.has_left_zone |= !differences.is_empty();
        Ok(differences)
    }
}

/// Whether the element of a member says that firewalld has it. One from a file does not: after a reboot, firewalld's
/// table can have the same handle.
fn is_added(answer: &Answer) -> bool {
    matches!(answer, Answer::Element(element) if element.has_writer_mark)
}

/// Adds a member to the zone that its element names, and the element to [`ZONED`]. The caller has the member's lock.
fn add_member(nft: &mut Nft, network: &str, member: &Member, element: &Element) -> Result<(), KernelError> {
    // A killed DEL may have left it in another zone, and firewalld would keep it there.
    let zone = zone_of(element);
    for other in leaving_zones(&elements_of(nft, member)?).into_iter().filter(|other| *other != zone) {
        firewalld::remove(other, member)?;
    }
    firewalld::add(zone, member)?;

    let mut is_needed = true;
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut elements = elements_of(nft, member)?;
        // During a REPAIR, a DEL can delete the accept rules while firewalld works.
        is_needed = members(&existing_accepts(nft)?).contains(member);
        let new = if is_needed { element.clone() } else { leaving_element(element, network, member) };

        let is_loaded = |other: &Element| other.key == new.key && other.has_writer_mark != new.has_writer_mark;
        let is_new = elements.iter().all(|other| other.key != new.key || is_loaded(other));
        elements.retain(|other| is_loaded(other) || is_needed && Leaving::parse(other).is_some());
        let mut steps: Vec<Step> = elements.into_iter().map(Step::DeleteElement).collect();
        if is_new {
            steps.push(Step::AddElement(new));
        }
        Ok((Some(generation), steps))
    })?;
    if is_needed { Ok(()) } else { remove_member(nft, member) }
}

/// Removes addresses from a zone of firewalld that the reference plugin may have added, but not those that another
/// attachment has.
pub(super) fn remove_single(mut nft: Option<&mut Nft>, zone: &str, addresses: &[Member]) -> Result<(), KernelError> {
    for address in addresses {
        let _lock = lock_zone_member(&address.name())?;
        if nft.as_mut().map_or(Ok(Vec::new()), |nft| elements_of(nft, address))?.is_empty() {
            firewalld::remove(zone, address)?;
        }
    }
    Ok(())
}

/// Whether an element of [`ZONED`] is for the member.
fn is_of(element: &Element, member: &Member) -> bool {
    element.key[4..] == zoned_element(0, member).key[4..]
}

/// The elements of [`ZONED`] for a member.
fn elements_of(nft: &mut Nft, member: &Member) -> Result<Vec<Element>, KernelError> {
    let mut elements = nft.elements(&[&ZONED])?;
    elements.retain(|element| is_of(element, member));
    Ok(elements)
}

/// The zone to which the member of an element was added. Empty if that is unknown.
fn zone_of(element: &Element) -> &str {
    element.comment.strip_prefix(ZONE_COMMENT).unwrap_or_default()
}

/// The element that replaces `element` until DEL or GC of the network has removed its member from the zone.
fn leaving_element(element: &Element, network: &str, member: &Member) -> Element {
    let handle = element.key.first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    let network = OwnerTag::network_hash(network);
    let zone = zone_of(element);
    let comment = format!("{LEAVING_COMMENT}{network} {} {zone}", member.name());
    Element { comment, ..zoned_element((handle | LEAVING_HANDLE).into(), member) }
}

/// The comment of a [`leaving_element`].
struct Leaving<'a> {
    network_hash: &'a str,
    member: Member,
    zone: &'a str,
}

impl<'a> Leaving<'a> {
    fn parse(element: &'a Element) -> Option<Self> {
        let (network_hash, rest) = element.comment.strip_prefix(LEAVING_COMMENT)?.split_once(' ')?;
        let (name, zone) = rest.split_once(' ')?;
        let member = name.parse().map_or_else(|_| Member::Interface(name.to_owned()), Member::Source);
        Some(Self { network_hash, member, zone })
    }
}

/// The zones that some elements are leaving.
fn leaving_zones(elements: &[Element]) -> BTreeSet<&str> {
    elements.iter().filter_map(Leaving::parse).map(|leaving| leaving.zone).collect()
}

/// The steps that mark the members of deleted accept rules as leaving. They are a part of the transaction that deletes
/// the rules, so [`remove_leaving`] finds the members also after SIGKILL.
pub(super) fn plan_leaving(nft: &mut Nft, network: &str, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let elements = nft.elements(&[&ZONED])?;
    let mut leaving = BTreeSet::from_iter(members(accepts));
    leaving.retain(|member| elements.iter().any(|element| is_of(element, member)));
    if leaving.is_empty() {
        return Ok(Vec::new());
    }

    // Another network may have the same subnet, on another bridge or by another backend.
    let mut others = existing_accepts(nft)?;
    others.retain(|other| accepts.iter().all(|accept| accept.comment != other.comment));
    let staying = members(&others);

    let mut steps = Vec::new();
    for member in leaving.iter().filter(|member| !staying.contains(member)) {
        for element in elements.iter().filter(|element| is_of(element, member) && Leaving::parse(element).is_none()) {
            let new = leaving_element(element, network, member);
            steps.push(Step::DeleteElement(element.clone()));
            if elements.iter().all(|other| other.key != new.key) {
                steps.push(Step::AddElement(new));
            }
        }
    }
    Ok(steps)
}

/// Removes the members that a network has marked as leaving from their zones. Other networks do not wait for that.
pub(super) fn remove_leaving(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let elements = nft.elements(&[&ZONED])?;
    let hash = OwnerTag::network_hash(network);
    let leaving = elements.iter().filter_map(Leaving::parse).filter(|leaving| leaving.network_hash == hash);

    let mut errors = Errors::default();
    for member in leaving.map(|leaving| leaving.member).collect::<BTreeSet<_>>() {
        errors.add(lock_zone_member(&member.name()).and_then(|_lock| remove_member(nft, &member)));
    }
    errors.into_result()
}

/// Removes a member from the zones that it is leaving, and deletes those elements. The caller has the member's lock.
fn remove_member(nft: &mut Nft, member: &Member) -> Result<(), KernelError> {
    let elements = elements_of(nft, member)?;
    // An older version, or rules from a file, can add a member again and keep the element that says it is leaving.
    let is_added = elements.iter().any(|element| Leaving::parse(element).is_none());
    let is_needed = is_added && members(&existing_accepts(nft)?).contains(member);

    let zones = leaving_zones(&elements);
    if !is_needed && !zones.is_empty() && firewalld::is_running() {
        zones.into_iter().try_for_each(|zone| firewalld::remove(zone, member))?;
    }
    nft.transact(|nft| {
        let mut leaving = elements_of(nft, member)?;
        leaving
            .retain(|element| Leaving::parse(element).is_some() && elements.iter().any(|old| old.key == element.key));
        Ok((None, leaving.into_iter().map(Step::DeleteElement).collect()))
    })
}
