//! The subnets of networks in the zones of firewalld, which drops what belongs to none of them.
//!
//! A call of firewalld takes longer than the rest of an ADD, so it is called once for each subnet, and again after
//! firewalld was reloaded.

use std::collections::BTreeSet;

use model::{ForwardingBackend, Intent, KernelError, ingress_addresses};

use crate::firewall::host::HostFirewall;
use crate::firewalld::{self, Member};
use crate::forward_accept::ForwardAccept;
use crate::nftables::forwarding::{ZONED, existing_accepts, zoned_element};
use crate::nftables::other_tables::ASK_FIREWALLD;
use crate::wire::cache::Cache;
use crate::wire::{Answer, Element, Nft, Question, Step};

/// The zone, unless a configuration names another one.
const ZONE: &str = "trusted";
/// The comment of an element of [`ZONED`] is this and the zone. Those of 22bfaad have none.
const ZONE_COMMENT: &str = "zone ";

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
    /// Adds the subnets to the zone, if firewalld has not got them yet. `table` is the answer to [`ASK_FIREWALLD`].
    pub(super) fn add_to_zone(
        &mut self,
        intents: &[Intent],
        accepts: &[ForwardAccept],
        table: Option<&Answer>,
    ) -> Result<(), KernelError> {
        let (zone, is_demanded) = zone(intents);
        // Without a table, firewalld uses iptables.
        let handle = match table.and_then(Answer::table) {
            Some(handle) => handle,
            None if is_demanded => 0,
            None => return Ok(()),
        };
        let has_left_zone = self.has_left_zone;
        let nft = self.required_nft()?;
        let members = members(accepts);
        let element = |member| Element { comment: format!("{ZONE_COMMENT}{zone}"), ..zoned_element(handle, member) };
        let elements: Vec<Element> = members.iter().map(element).collect();
        let known = nft.ask(&elements.iter().map(Question::Element).collect::<Vec<_>>())?.answers;
        let new = members.into_iter().zip(elements).zip(known).filter(|(_, known)| has_left_zone || !known.exists());
        let (new, elements): (Vec<Member>, Vec<Element>) = new.map(|(new, _)| new).unzip();
        if new.is_empty() {
            return Ok(());
        }
        firewalld::add(zone, &new)?;
        nft.transact(|nft| {
            let known = nft.ask(&elements.iter().map(Question::Element).collect::<Vec<_>>())?.answers;
            let new = elements.iter().zip(known).filter(|(_, known)| !known.exists());
            Ok((None, new.map(|(element, _)| Step::AddElement(element.clone())).collect()))
        })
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

/// Removes addresses from a zone of firewalld that the reference plugin may have added, but not those that another
/// attachment has.
pub(super) fn remove_single(nft: Option<&mut Nft>, zone: &str, mut addresses: Vec<Member>) -> Result<(), KernelError> {
    let known = nft.map_or(Ok(Vec::new()), |nft| nft.elements(&[&ZONED]))?;
    addresses.retain(|address| !known.iter().any(|element| is_of(element, address)));
    firewalld::remove(zone, &addresses)
}

/// Whether an element of [`ZONED`] is for the member.
fn is_of(element: &Element, member: &Member) -> bool {
    element.key[4..] == zoned_element(0, member).key[4..]
}

/// Removes the members of deleted accept rules from their zones. Returns the steps that delete what we know of them.
pub(super) fn remove(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let (mut known, leaving) = (nft.elements(&[&ZONED])?, members(accepts));
    known.retain(|element| leaving.iter().any(|member| is_of(element, member)));
    if !known.is_empty() {
        // Another network may have the same subnet, on another bridge or by another backend.
        let mut others = existing_accepts(nft)?;
        others.retain(|other| accepts.iter().all(|accept| accept.comment != other.comment));
        let staying = members(&others);
        known.retain(|element| !staying.iter().any(|member| is_of(element, member)));
    }

    if !known.is_empty() && firewalld::is_running() {
        for member in &leaving {
            let elements = known.iter().filter(|element| is_of(element, member));
            let zones: BTreeSet<&str> =
                elements.map(|element| element.comment.strip_prefix(ZONE_COMMENT).unwrap_or_default()).collect();
            zones.into_iter().try_for_each(|zone| firewalld::remove(zone, std::slice::from_ref(member)))?;
        }
    }
    Ok(known.into_iter().map(Step::DeleteElement).collect())
}
