//! The subnets of networks in the zones of firewalld, which drops what belongs to none of them.
//!
//! A call of firewalld takes longer than the rest of an ADD, so it is called once for each subnet, and again after
//! firewalld was reloaded.

use std::collections::BTreeSet;

use ipnet::IpNet;
use model::{ForwardingBackend, Intent, KernelError};

use crate::firewall::host::HostFirewall;
use crate::firewalld;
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
static DIFFERENCES: Cache<(String, Vec<IpNet>), String> = Cache::new();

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

fn subnets(accepts: &[ForwardAccept]) -> Vec<IpNet> {
    accepts.iter().map(|accept| accept.subnet).collect()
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
        let element = |subnet| Element { comment: format!("{ZONE_COMMENT}{zone}"), ..zoned_element(handle, subnet) };
        let elements: Vec<Element> = subnets(accepts).into_iter().map(element).collect();
        let known = nft.ask(&elements.iter().map(Question::Element).collect::<Vec<_>>())?.answers;
        let new = accepts.iter().zip(elements).zip(known).filter(|(_, known)| has_left_zone || !known.exists());
        let (new, elements): (Vec<IpNet>, Vec<Element>) =
            new.map(|((accept, element), _)| (accept.subnet, element)).unzip();
        if new.is_empty() {
            return Ok(());
        }
        firewalld::add_sources(zone, &new)?;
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

        let compare = || firewalld::compare(zone, &subnets(accepts));
        let differences = if has_table && nft.has_cache {
            DIFFERENCES.get((zone.to_owned(), subnets(accepts)), view.generation, compare)?.to_vec()
        } else {
            compare()?
        };
        self.has_left_zone |= !differences.is_empty();
        Ok(differences)
    }
}

/// Removes addresses from a zone of firewalld that the reference plugin may have added, but not those that another
/// attachment has.
pub(super) fn remove_single(nft: Option<&mut Nft>, zone: &str, mut addresses: Vec<IpNet>) -> Result<(), KernelError> {
    let known = nft.map_or(Ok(Vec::new()), |nft| nft.elements(&[&ZONED]))?;
    addresses.retain(|address| !known.iter().any(|element| is_of(element, *address)));
    firewalld::remove_sources(zone, &addresses)
}

/// Whether an element of [`ZONED`] is for the subnet.
fn is_of(element: &Element, subnet: IpNet) -> bool {
    element.key[4..] == zoned_element(0, subnet).key[4..]
}

/// Removes the subnets of deleted accept rules from their zones. Returns the steps that delete what we know of them.
pub(super) fn remove(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let mut known = nft.elements(&[&ZONED])?;
    known.retain(|element| accepts.iter().any(|accept| is_of(element, accept.subnet)));
    if !known.is_empty() {
        // Another network may have the same subnet, on another bridge or by another backend.
        let mut others = existing_accepts(nft)?;
        others.retain(|other| accepts.iter().all(|accept| accept.comment != other.comment));
        known.retain(|element| !others.iter().any(|other| is_of(element, other.subnet)));
    }
    if !known.is_empty() && firewalld::is_running() {
        for subnet in subnets(accepts) {
            let elements = known.iter().filter(|element| is_of(element, subnet));
            let zones: BTreeSet<&str> =
                elements.map(|element| element.comment.strip_prefix(ZONE_COMMENT).unwrap_or_default()).collect();
            zones.into_iter().try_for_each(|zone| firewalld::remove_sources(zone, &[subnet]))?;
        }
    }
    Ok(known.into_iter().map(Step::DeleteElement).collect())
}
