//! Deletes a network's or an endpoint's chains and set elements from cnm's nftables tables, for DEL and GC.
//!
//! A *shared chain* has the rules for one interface or subnet. Its *owners* are the networks and endpoints that need
//! it, and the map `CHAIN_OWNERS` (`chain_users` in the kernel) lists them. When the last owner is removed, the chain
//! is deleted together with its *accept rules*: cnm's rules for the chain's subnet in other programs' firewalls.
//!
//! A set element's comment begins with an [`OwnerTag`], which identifies the element's network or endpoint.
//!
//! A [`Step`] is one change in an nf_tables transaction. The functions that delete chains read the ruleset's
//! *generation* (its version counter) before they plan the steps. If another program changes the ruleset meanwhile,
//! `Nft::transact` notices the new generation, and has the steps planned again.

use std::collections::{BTreeSet, HashSet};

use model::{Intent, KernelError, Owner, OwnerTag};

use super::snapshot::{has_same_range_and_verdict, look_up};
use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::{marker_chains, other_tables};
use crate::nftables::definition::{CHAIN_OWNERS, INET, SharedChain};
use crate::nftables::features::spoof_check::port_element;
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects, endpoint_elements};
use crate::wire::{Element, MAX_STEPS, Nft, Reply, Request, Set, Step};

/// A predicate that selects set elements by the network or endpoint to which they belong. Its argument is the
/// `OwnerTag` from an element's comment, which identifies that network or endpoint.
pub(crate) type OwnerFilter<'a> = &'a dyn Fn(&OwnerTag) -> bool;

/// Deletes the set elements that restrict a container to its MAC address (the option `macspoofchk`).
///
/// `known` describes the rules that ADD has installed, if the caller knows them. The elements can then usually be
/// looked up by key, instead of listing all elements of the sets.
pub(crate) fn delete_endpoint(nft: &mut Nft, owner: &Owner, known: Option<&[Intent]>) -> Result<(), KernelError> {
    let tag = owner.tag();
    let is_endpoint_tag = |other: &OwnerTag| *other == tag;
    if let Some(intents) = known {
        // Compute the expected `elements`, and look them up by key. That can miss an element, for example if ADD has
        // stored a different MAC address than the one in `intents`. So also look up `port`, the element that turns on
        // the MAC check for the container's veth: its key is just the veth's name. There are three outcomes:
        // - No element exists: there is nothing to delete.
        // - All elements exist: delete them by key.
        // - Only some exist: `delete_elements` below lists the sets, and finds the elements by their comments.
        let port = port_element(owner, &owner.host_link());
        let elements = endpoint_elements(owner, intents);
        let requests: Vec<Request<'_>> = std::iter::once(&port).chain(&elements).map(Request::Element).collect();
        let replies = nft.ask(&requests)?.replies;

        if !replies.iter().any(Reply::exists) {
            return Ok(());
        }
        if !elements.is_empty() && replies.iter().all(Reply::exists) {
            return delete_existing(nft, &elements, &is_endpoint_tag);
        }
    }
    delete_elements(nft, &ENDPOINT_SETS, &is_endpoint_tag)
}

/// A callback that cleans up iptables and firewalld when subnets are not used any more. It gets a description of the
/// rules that cnm has added there to accept the subnets' packets.
///
/// The callback deletes these rules from `iptables-legacy` at once. It returns the remaining work as steps for the
/// caller's nf_tables transaction. The steps delete the rules from `iptables-nft`, and add the subnets to a queue for
/// later removal from their firewalld zone.
pub(crate) type DeleteAccepts<'a> = &'a dyn Fn(&mut Nft, &[ForwardAccept]) -> Result<Vec<Step>, KernelError>;

/// Cleans up for the CNI command GC:
/// - Deletes the set elements that restrict `network`'s containers to their MAC addresses (the option `macspoofchk`),
///   except for the endpoints in `valid`.
/// - Deletes cnm's per-interface and per-subnet chains that no network uses.
pub(crate) fn remove_invalid(
    nft: &mut Nft,
    network: &str,
    valid: &HashSet<OwnerTag>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    let network = OwnerTag::network_hash(network);
    delete_elements(nft, &ENDPOINT_SETS, &|tag| tag.network == network && !valid.contains(tag))?;
    // `delete_unused_chains` cleans up all networks at once. If this process runs GC for several networks in a row,
    // skip the call unless the ruleset has changed since the previous call.
    nft.once_per_generation("delete unused chains", |nft| delete_unused_chains(nft, delete_accepts))
}

/// Deletes the shared chains that no network uses.
fn delete_unused_chains(nft: &mut Nft, delete_accepts: DeleteAccepts<'_>) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let chains = nft.chains(Some(INET))?;
            let names = chains.iter().filter(|chain| chain.hook.is_none()).map(|chain| chain.name.as_str());
            let unused = unused_chains(names, &nft.shared_elements(&CHAIN_OWNERS)?);
            let steps = plan_deletion(nft, Vec::new(), unused, delete_accepts)?;
            is_complete = steps.is_empty();
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Deletes the elements of `sets` that belong to a network or endpoint for which `select` returns true.
pub(crate) fn delete_elements(
    nft: &mut Nft,
    sets: &[&'static Set],
    select: OwnerFilter<'_>,
) -> Result<(), KernelError> {
    let mut elements = nft.elements(sets)?;
    elements.retain(|element| has_selected_owner(element, select));
    delete_existing(nft, &elements, select)
}

/// Whether `select` accepts the network or endpoint that the set element's comment names.
pub(crate) fn has_selected_owner(element: &Element, select: OwnerFilter<'_>) -> bool {
    OwnerTag::read(&element.comment).is_some_and(|tag| select(&tag))
}

/// Deletes the given elements, if they still exist and `select` accepts the network or endpoint in their comment.
fn delete_existing(nft: &mut Nft, elements: &[Element], select: OwnerFilter<'_>) -> Result<(), KernelError> {
    for chunk in elements.chunks(MAX_STEPS) {
        let requests: Vec<Request<'_>> = chunk.iter().map(Request::Element).collect();
        nft.transact(|nft| {
            let existing = nft.ask(&requests)?.replies.into_iter().filter_map(Reply::element);
            // `None` commits the transaction even if another program has changed the ruleset since the look-up. The
            // deletion does not depend on other parts of the ruleset.
            Ok((
                None,
                existing.filter(|element| has_selected_owner(element, select)).map(Step::DeleteElement).collect(),
            ))
        })?;
    }
    Ok(())
}

/// Removes the selected networks or endpoints from the map `CHAIN_OWNERS`, and deletes each chain that loses its last
/// owner.
pub(crate) fn delete_owners(
    nft: &mut Nft,
    select: OwnerFilter<'_>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    delete_owner_elements(nft, &|chain_owner| has_selected_owner(chain_owner, select), delete_accepts)
}

/// Deletes the elements of the map [`CHAIN_OWNERS`] for which `select` returns true, and deletes each chain that loses
/// its last owner.
///
/// An element of the map says "this network or endpoint needs this chain". `select` sees both parts, so the caller can
/// release just some of an owner's chains. [`delete_owners`] releases all of them.
pub(crate) fn delete_owner_elements(
    nft: &mut Nft,
    select: &dyn Fn(&Element) -> bool,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let owners = nft.elements(&[&CHAIN_OWNERS])?.into_iter();
            let (mut leaving, mut staying): (Vec<_>, Vec<_>) = owners.partition(select);
            // A transaction must fit into the socket's buffer, so delete at most `MAX_STEPS` elements, and leave the
            // rest to the next transaction.
            is_complete = leaving.len() <= MAX_STEPS;
            staying.extend(leaving.drain(leaving.len().min(MAX_STEPS)..));

            let unused = unused_chains(leaving.iter().filter_map(Element::target), &staying);
            Ok((Some(generation), plan_deletion(nft, leaving, unused, delete_accepts)?))
        })?;
    }
    Ok(())
}

/// Returns the shared chains among `names` that no network or endpoint in `owners` needs.
///
/// The kernel's use count of a chain cannot show whether the chain is needed. The count includes the chain's own rules,
/// and cnm does not know how many there are, because the administrator may have added or deleted some.
fn unused_chains<'a>(names: impl Iterator<Item = &'a str>, owners: &[Element]) -> Vec<SharedChain> {
    let used: HashSet<&str> = owners.iter().filter_map(Element::target).collect();
    // Remove duplicates: a chain occurs several times in `names` if several of its owners are removed at once. Deleting
    // the chain twice would fail the transaction.
    let unused: BTreeSet<&str> = names.filter(|name| !used.contains(name)).collect();
    unused.into_iter().filter_map(|name| SharedChain::parse(name, &KINDS)).collect()
}

/// Returns the steps that delete:
///
/// - `owners` from the map `CHAIN_OWNERS`
/// - the unused `chains`, and the map elements that jump to them
/// - the corresponding accept rules in other programs' firewalls
fn plan_deletion(
    nft: &mut Nft,
    owners: Vec<Element>,
    mut chains: Vec<SharedChain>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<Vec<Step>, KernelError> {
    // A transaction must fit into the socket's buffer, so limit the number of chains. The loop in
    // `delete_unused_chains` deletes the remaining chains in further transactions.
    chains.truncate(MAX_STEPS);
    // Some of the chains may be empty marker chains with a name like `accept-cni0-10.1.2.0/24`. The name says that cnm
    // has added accept rules for this interface and subnet to other programs' firewalls. These rules must be deleted
    // together with the marker chain.
    let accepts = marker_chains::accepts(&chains);
    // Look up the chains in the kernel, together with the map elements that jump to them.
    let snapshot = look_up(nft, &RequiredObjects { chains, ..RequiredObjects::default() }, &[])?;

    let mut steps: Vec<Step> = owners.into_iter().map(Step::DeleteElement).collect();
    // Delete the map elements that jump to the chains. `wanted` is an element as cnm would create it, and `existing` is
    // what the kernel has under the same key. Leave `existing` alone if it differs, for example because it jumps to
    // another chain.
    for (wanted, existing) in snapshot.elements {
        if existing.is_some_and(|existing| has_same_range_and_verdict(&existing, &wanted))
            && !steps.contains(&Step::DeleteElement(wanted.clone()))
        {
            steps.push(Step::DeleteElement(wanted));
        }
    }
    let existing_chains = snapshot.chains.into_iter().filter(|chain| chain.use_count.is_some());
    steps.extend(existing_chains.map(|chain| Step::DeleteChain(INET, chain.wanted.name)));

    if !accepts.is_empty() {
        steps.extend(other_tables::plan_deletion(nft, &accepts)?);
        steps.extend(delete_accepts(nft, &accepts)?);
    }
    Ok(steps)
}
