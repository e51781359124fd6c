//! Keeps the subnets of cnm's networks in a firewalld zone (`trusted` by default). Otherwise firewalld would drop the
//! containers' forwarded packets. An overlay's bridge can be a member of the zone, too.
//!
//! A subnet belongs in the zone for as long as cnm has accept rules for it.
//!
//! One call to firewalld takes longer than all the rest of an ADD, so cnm remembers which members it has already added.
//! It stores one element for each of them in its own nftables set `firewalld_subnets`. ADD calls firewalld only if the
//! member's element is missing.
//!
//! An element's key is the handle of firewalld's nftables table (4 bytes), followed by a hash of the member. When
//! firewalld reloads, it forgets the members, and its table gets a new handle. So the next ADD finds no element, and
//! adds the member again.
//!
//! Removal takes two steps, so that it can be finished after a SIGKILL:
//!
//! 1. The transaction that deletes the network's rules replaces the element with a *leaving* element, which stores the
//!    pending removal.
//! 2. cnm removes the member from the zone, and then deletes the leaving element. If firewalld cannot be reached, the
//!    element stays until a repair carries out this step.
//!
//! A slow firewalld can take many seconds to respond. So cnm never calls it while holding the host lock, because other
//! plugin calls would have to wait. Each member has its own lock instead.

use std::collections::BTreeSet;

use model::{Forwarding, KernelError, OwnerTag, ingress_addresses};
use nf_tables::wire::{Element, Nft, Step};
use system::lock::lock_zone_member;

use crate::errors::Errors;
use crate::foreign::firewalld::{self, Member};
use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::marker_chains::{existing_accepts, zone_member_element};
use crate::foreign::other_tables::FIREWALLD_REQUEST;
use crate::nftables::features::forward_filter::FIREWALLD_SUBNETS;

/// The prefix of the comment `zone <name>` on an element of the nftables set `firewalld_subnets`. The comment names the
/// firewalld zone to which cnm has added the subnet or interface.
pub(crate) const ZONE_COMMENT: &str = "zone ";
/// The prefix of the comment `leaving <network hash> <member> <zone>` on an element of `firewalld_subnets`. The comment
/// means that the subnet or interface still has to be removed from its firewalld zone.
const LEAVING_COMMENT: &str = "leaving ";
/// A flag in the key of an element of the nftables set `firewalld_subnets`. It means that the element's subnet or
/// interface still has to be removed from its firewalld zone.
///
/// ADD looks up only keys without this flag. So an ADD that runs during the removal treats the subnet or interface as
/// absent from the zone, and adds it again.
const LEAVING_BIT: u32 = 1 << 31;

/// Returns the subnets and interfaces that must be in the firewalld zone. These are the subnets of `accepts`, and the
/// bridge of each overlay that has the option `ingress`.
///
/// With `ingress`, hosts forward the connections to a published port across the overlay. These packets keep the
/// client's source address, so they match none of the subnets in the zone. firewalld filters them on the overlay's
/// bridge if `bridge-nf-call-iptables` is on. Adding the bridge to the zone lets them through.
///
/// The routed pod network has no members. The administrator adds the cluster's whole range to a zone, because cnm's pod
/// cannot reach firewalld.
pub(crate) fn required_members(accepts: &[ForwardAccept]) -> Vec<Member> {
    // Find the bridges of the overlays with `ingress`. Only such an overlay has accept rules for the range of the
    // ingress addresses, and these rules name the overlay's bridge.
    let with_ingress = accepts.iter().filter(|accept| accept.subnet == ingress_addresses(accept.family()));
    let bridges: BTreeSet<String> = with_ingress.filter_map(|accept| accept.device.clone()).collect();
    let subnets =
        accepts.iter().filter(|accept| !accept.is_for_routed_pods()).map(|accept| Member::Source(accept.subnet));
    subnets.chain(bridges.into_iter().map(Member::Interface)).collect()
}

/// Whether firewalld's nftables table exists.
pub(crate) fn has_firewalld_table(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(nft.ask(&[FIREWALLD_REQUEST])?.replies[0].exists())
}

/// Adds a subnet or interface to a firewalld zone, and then adds `element` to the set `firewalld_subnets`.
///
/// The element's comment names the zone. The caller must hold `lock_zone_member` for `member`.
pub(crate) fn add_member(nft: &mut Nft, network: &str, member: &Member, element: &Element) -> Result<(), KernelError> {
    // A DEL that was killed may have left the subnet or interface in another zone. Remove it from that zone first,
    // because firewalld refuses to add it to a second zone.
    let zone = zone_of(element);
    for other in leaving_zones(&elements_of(nft, member)?).into_iter().filter(|other| *other != zone) {
        firewalld::remove(other, member)?;
    }
    if let Err(error) = firewalld::add(zone, member) {
        // Without a set element, nothing would remove a member that firewalld adds after a timeout.
        let leaving = leaving_element(element, network, member);
        if firewalld::is_timeout(&error) && elements_of(nft, member)?.iter().all(|other| other.key != leaving.key) {
            nft.commit(&[Step::AddElement(leaving)])?;
        }
        return Err(error);
    }

    let mut is_needed = true;
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut elements = elements_of(nft, member)?;
        // During a repair, a concurrent DEL may have deleted the network's rules while this process waited for
        // firewalld. So check whether any network still needs the subnet or interface in the zone. If none does, store
        // a pending removal instead of `element`. The call of `remove_member` below then undoes the addition to the
        // zone.
        is_needed = required_members(&existing_accepts(nft)?).contains(member);
        let wanted = if is_needed { element.clone() } else { leaving_element(element, network, member) };

        // If `nft -f` has restored an element with the same key, replace that element, because ADD trusts only the
        // elements that cnm has written itself.
        let is_restored = |other: &Element| other.key == wanted.key && other.has_writer_mark != wanted.has_writer_mark;
        let must_add = elements.iter().all(|other| other.key != wanted.key || is_restored(other));
        elements.retain(|other| is_restored(other) || (is_needed && PendingRemoval::parse(other).is_some()));
        let mut steps: Vec<Step> = elements.into_iter().map(Step::DeleteElement).collect();
        if must_add {
            steps.push(Step::AddElement(wanted));
        }
        Ok((Some(generation), steps))
    })?;
    if is_needed { Ok(()) } else { remove_member(nft, member, IfUnreachable::Postpone) }
}

/// Returns the container's addresses in the form in which the reference plugin adds them to a firewalld zone: as single
/// addresses (/32 or /128), not as subnets.
pub(crate) fn single_addresses(known: &[&Forwarding]) -> Vec<Member> {
    known.iter().flat_map(|known| &known.addresses).map(|address| Member::Source(address.addr().into())).collect()
}

/// Removes containers' addresses from a firewalld zone, where the reference plugin `firewall` may have added them.
/// Keeps an address that cnm has added for another attachment.
pub(crate) fn remove_reference_addresses(
    mut nft: Option<&mut Nft>,
    zone: &str,
    known: &[&Forwarding],
) -> Result<(), KernelError> {
    for address in &single_addresses(known) {
        let _lock = lock_zone_member(&address.name())?;
        if nft.as_mut().map_or(Ok(Vec::new()), |nft| elements_of(nft, address))?.is_empty() {
            firewalld::remove(zone, address)?;
        }
    }
    Ok(())
}

/// Whether an element of the set `firewalld_subnets` is for this subnet or interface.
fn is_for_member(element: &Element, member: &Member) -> bool {
    // Only the hashes are compared, so any handle will do, such as 0.
    element.key[4..] == zone_member_element(0, member).key[4..]
}

fn elements_of(nft: &mut Nft, member: &Member) -> Result<Vec<Element>, KernelError> {
    let mut elements = nft.elements(&[&FIREWALLD_SUBNETS])?;
    elements.retain(|element| is_for_member(element, member));
    Ok(elements)
}

/// Returns the firewalld zone that the comment of a `firewalld_subnets` element names, or an empty string.
fn zone_of(element: &Element) -> &str {
    element.comment.strip_prefix(ZONE_COMMENT).unwrap_or_default()
}

/// Returns a replacement for an element of `firewalld_subnets`. The replacement says that DEL or GC still has to
/// remove the subnet or interface from its firewalld zone.
fn leaving_element(element: &Element, network: &str, member: &Member) -> Element {
    let handle = element.key.first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    let network = OwnerTag::network_hash(network);
    let zone = zone_of(element);
    let comment = format!("{LEAVING_COMMENT}{network} {} {zone}", member.name());
    Element { comment, ..zone_member_element((handle | LEAVING_BIT).into(), member) }
}

/// A pending removal of a network's subnet or interface from a firewalld zone. It is stored in the comment of an
/// element of the set `firewalld_subnets`.
struct PendingRemoval<'a> {
    network_hash: &'a str,
    member: Member,
    zone: &'a str,
}

impl<'a> PendingRemoval<'a> {
    fn parse(element: &'a Element) -> Option<Self> {
        let (network_hash, rest) = element.comment.strip_prefix(LEAVING_COMMENT)?.split_once(' ')?;
        let (name, zone) = rest.split_once(' ')?;
        let member = name.parse().map_or_else(|_| Member::Interface(name.to_owned()), Member::Source);
        Some(Self { network_hash, member, zone })
    }
}

fn leaving_zones(elements: &[Element]) -> BTreeSet<&str> {
    elements.iter().filter_map(PendingRemoval::parse).map(|leaving| leaving.zone).collect()
}

/// Returns the subnets and interfaces of all networks whose removal from a firewalld zone is pending.
pub(crate) fn leaving_members(nft: &mut Nft) -> Result<BTreeSet<Member>, KernelError> {
    let elements = nft.elements(&[&FIREWALLD_SUBNETS])?;
    Ok(elements.iter().filter_map(PendingRemoval::parse).map(|leaving| leaving.member).collect())
}

/// Prepares the removal of a network's subnets and interfaces from their firewalld zone, without calling firewalld.
/// Returns the nftables steps that store each pending removal in the set `firewalld_subnets`.
///
/// `accepts` are the network's accept rules that the caller is about to delete. The caller must commit the steps in the
/// same transaction as that deletion, and then call [`remove_leaving`].
pub(crate) fn plan_leaving(nft: &mut Nft, network: &str, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let elements = nft.elements(&[&FIREWALLD_SUBNETS])?;
    let mut leaving = BTreeSet::from_iter(required_members(accepts));
    leaving.retain(|member| elements.iter().any(|element| is_for_member(element, member)));
    if leaving.is_empty() {
        return Ok(Vec::new());
    }

    // Keep a subnet in the zone if other accept rules for it remain. For example, another network may use the same
    // subnet on another bridge, or with another backend of the `firewall` plugin.
    let mut remaining_accepts = existing_accepts(nft)?;
    remaining_accepts.retain(|other| accepts.iter().all(|accept| accept.comment != other.comment));
    let staying = required_members(&remaining_accepts);

    let mut steps = Vec::new();
    for member in leaving.iter().filter(|member| !staying.contains(member)) {
        for element in
            elements.iter().filter(|element| is_for_member(element, member) && PendingRemoval::parse(element).is_none())
        {
            let new = leaving_element(element, network, member);
            steps.push(Step::DeleteElement(element.clone()));
            if elements.iter().all(|other| other.key != new.key) {
                steps.push(Step::AddElement(new));
            }
        }
    }
    Ok(steps)
}

/// Removes from firewalld the subnets and interfaces that `network` has marked for removal. Skips the pending removals
/// of other networks, so that a slow firewalld delays only the network concerned.
pub(crate) fn remove_leaving(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let elements = nft.elements(&[&FIREWALLD_SUBNETS])?;
    let hash = OwnerTag::network_hash(network);
    let leaving = elements.iter().filter_map(PendingRemoval::parse).filter(|leaving| leaving.network_hash == hash);

    let mut errors = Errors::default();
    for member in leaving.map(|leaving| leaving.member).collect::<BTreeSet<_>>() {
        let lock = lock_zone_member(&member.name());
        errors.add(lock.and_then(|_lock| remove_member(nft, &member, IfUnreachable::Postpone)));
    }
    errors.into_result()
}

/// What happens to a pending removal if cnm cannot find out whether firewalld is running. Its element stays either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfUnreachable {
    /// The call succeeds, so that a container can be deleted while the system bus is down.
    Postpone,
    Fail,
}

/// Whether firewalld is running, and so still has the members that cnm has added.
fn is_firewalld_running(nft: &mut Nft) -> Result<bool, KernelError> {
    if !firewalld::can_be_called()? && has_firewalld_table(nft)? {
        return Err(KernelError::other("call firewalld", "its nftables table exists, but cnm cannot find it on D-Bus"));
    }
    firewalld::is_running()
}

/// Carries out the pending removals of a subnet or interface from firewalld zones. Then deletes the elements of
/// `firewalld_subnets` that stored these removals. The caller must hold `lock_zone_member` for `member`.
pub(crate) fn remove_member(nft: &mut Nft, member: &Member, if_unreachable: IfUnreachable) -> Result<(), KernelError> {
    let elements = elements_of(nft, member)?;
    // Leave the subnet or interface in its zone if it is listed as added again, and a network needs it.
    //
    // The set `firewalld_subnets` can list a subnet both as added and as waiting for removal. This happens if
    // `nft -f` restores a saved ruleset.
    let is_added = elements.iter().any(|element| PendingRemoval::parse(element).is_none());
    let is_needed = is_added && required_members(&existing_accepts(nft)?).contains(member);

    let zones = leaving_zones(&elements);
    if !is_needed && !zones.is_empty() {
        match is_firewalld_running(nft) {
            Ok(true) => zones.into_iter().try_for_each(|zone| firewalld::remove(zone, member))?,
            Ok(false) => {}
            Err(_) if if_unreachable == IfUnreachable::Postpone => return Ok(()),
            Err(error) => {
                return Err(KernelError { what: format!("remove {member} from its firewalld zone"), ..error });
            }
        }
    }
    nft.transact(|nft| {
        // Delete only the pending removals that this call has handled (`elements`). Another process may have stored a
        // new one in the meantime, which still has to be carried out.
        let mut leaving = elements_of(nft, member)?;
        leaving.retain(|element| {
            PendingRemoval::parse(element).is_some() && elements.iter().any(|old| old.key == element.key)
        });
        Ok((None, leaving.into_iter().map(Step::DeleteElement).collect()))
    })
}
