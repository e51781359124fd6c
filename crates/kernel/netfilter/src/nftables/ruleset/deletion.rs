//! Deletes a network's or an endpoint's chains and set elements from cnm's nftables tables, for DEL and GC.
//!
//! A shared chain is deleted with its last owner, and accept rules with their marker chain.
//!
//! A plan that deletes chains includes the ruleset's generation. If another program has changed the ruleset since that
//! generation, `Nft::transact` starts over.

use std::collections::{BTreeSet, HashSet};

use model::{AttachmentId, Intent, KernelError, KernelNames, OwnerTag};
use nf_tables::definition::INET;
use nf_tables::wire::{Element, MAX_STEPS, Nft, Reply, Request, Set, Step};

use super::snapshot::{has_same_range_and_verdict, look_up};
use crate::foreign::{iptables_accept, marker_chains, other_tables, zones};
use crate::nftables::definition::{CHAIN_OWNERS, SharedChain};
use crate::nftables::features::allow_lists;
use crate::nftables::features::spoof_check::port_element;
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects, endpoint_elements};

/// A predicate that selects set elements by the `OwnerTag` in their comment.
pub(crate) type OwnerFilter<'a> = &'a dyn Fn(&OwnerTag) -> bool;

/// Deletes the set elements that restrict a container to its MAC address (the option `macspoofchk`).
///
/// `known` lists the intents of the endpoint's ADD. From this list, the function can usually compute the elements'
/// keys. If `known` is `None`, the function must search the whole sets.
pub(crate) fn delete_endpoint(
    nft: &mut Nft,
    attachment: &AttachmentId,
    known: Option<&[Intent]>,
) -> Result<(), KernelError> {
    let tag = attachment.tag();
    let is_endpoint_tag = |other: &OwnerTag| *other == tag;
    if let Some(intents) = known {
        // Look up the elements that ADD should have created. A lookup may miss, because one key contains the MAC
        // address, and ADD may have stored a different address than the one in `intents`. So also look up `port`, whose
        // key is only the veth's name. That element exists whenever the MAC check is on for this container.
        let port = port_element(attachment, &attachment.host_link());
        let elements = endpoint_elements(attachment, intents);
        let requests: Vec<Request<'_>> = std::iter::once(&port).chain(&elements).map(Request::Element).collect();
        let replies = nft.ask(&requests)?.replies;

        if !replies.iter().any(Reply::exists) {
            return Ok(());
        }
        if !elements.is_empty() && replies.iter().all(Reply::exists) {
            return delete_existing(nft, &elements, &is_endpoint_tag);
        }
    }
    // The keys are unknown, or only some of them were found. Read the whole sets, and find the elements by their
    // comments.
    delete_elements(nft, &ENDPOINT_SETS, &is_endpoint_tag)
}

/// Cleans up for the CNI command GC:
/// - Deletes the set elements that restrict `network`'s containers to their MAC addresses (the option `macspoofchk`),
///   except for the endpoints in `valid`.
/// - Deletes the shared chains that no network or endpoint needs.
pub(crate) fn remove_invalid(nft: &mut Nft, network: &str, valid: &HashSet<OwnerTag>) -> Result<(), KernelError> {
    let hash = OwnerTag::network_hash(network);
    delete_elements(nft, &ENDPOINT_SETS, &|tag| tag.network == hash && !valid.contains(tag))?;
    // `delete_unused_chains` cleans up all networks at once. If this process runs GC for several networks in a row,
    // skip the call unless the ruleset has changed since the previous call.
    nft.once_per_generation("delete unused chains", |nft| delete_unused_chains(nft, network))
}

/// Deletes the shared chains that no network or endpoint needs.
fn delete_unused_chains(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let chains = nft.chains(Some(INET))?;
            let names = chains.iter().filter(|chain| chain.hook.is_none()).map(|chain| chain.name.as_str());
            let unused = unused_chains(names, &nft.shared_elements(&CHAIN_OWNERS)?);
            let steps = plan_deletion(nft, network, Vec::new(), unused)?;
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
            let selected = existing.filter(|element| has_selected_owner(element, select));
            // `None` commits the transaction even if another program has changed the ruleset since the look-up. The
            // deletion does not depend on other parts of the ruleset.
            Ok((None, selected.map(Step::DeleteElement).collect()))
        })?;
    }
    Ok(())
}

/// Removes the selected networks or endpoints from the map `CHAIN_OWNERS`, and deletes each chain that loses its last
/// owner. Keeps the allow-lists that a starting container needs.
pub(crate) fn delete_owners(nft: &mut Nft, network: &str, select: OwnerFilter<'_>) -> Result<(), KernelError> {
    let is_leaving = |chain_owner: &Element| {
        has_selected_owner(chain_owner, select) && !allow_lists::deletion::is_locked(chain_owner)
    };
    delete_owner_elements(nft, network, &is_leaving)
}

/// Deletes the elements of the map [`CHAIN_OWNERS`] for which `select` returns true, and deletes each chain that loses
/// its last owner.
///
/// `select` sees both the owner and the chain, so the caller can release just some of an owner's chains.
/// [`delete_owners`] releases all of them.
pub(crate) fn delete_owner_elements(
    nft: &mut Nft,
    network: &str,
    select: &dyn Fn(&Element) -> bool,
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
            Ok((Some(generation), plan_deletion(nft, network, leaving, unused)?))
        })?;
    }
    Ok(())
}

/// Returns the shared chains among `names` that no network or endpoint needs. `owners` has the elements of the map
/// [`CHAIN_OWNERS`].
///
/// It would be simpler to check the kernel's use count of each chain, but that is unreliable. The count includes the
/// chain's own rules, and the administrator may have added or deleted some.
fn unused_chains<'a>(names: impl Iterator<Item = &'a str>, owners: &[Element]) -> Vec<SharedChain> {
    let used: HashSet<&str> = owners.iter().filter_map(Element::target).collect();
    // Collect into a set, because deleting a chain twice would fail the transaction. `names` repeats a chain if the
    // caller removes several networks or endpoints that all needed that chain.
    let unused: BTreeSet<&str> = names.filter(|name| !used.contains(name)).collect();
    unused.into_iter().filter_map(|name| SharedChain::parse(name, &KINDS)).collect()
}

/// Returns the transaction steps that delete:
///
/// - the elements `owners` from the map `CHAIN_OWNERS`
/// - the unused `chains`, and the map elements that jump to them
/// - the accept rules and allow-lists of the marker chains among them
///
/// The accept rules in `iptables-legacy` are deleted at once. For firewalld, the steps only note the subnets that must
/// leave their zone, as removals of `network`. [`zones::remove_leaving`] removes these subnets later.
fn plan_deletion(
    nft: &mut Nft,
    network: &str,
    owners: Vec<Element>,
    mut chains: Vec<SharedChain>,
) -> Result<Vec<Step>, KernelError> {
    // A transaction must fit into the socket's buffer, so limit the number of chains. The loop in
    // `delete_unused_chains` deletes the remaining chains in further transactions.
    chains.truncate(MAX_STEPS);
    let accepts = marker_chains::accepts(&chains);
    let mut steps = allow_lists::deletion::plan_for_markers(nft, &chains)?;
    let snapshot = look_up(nft, &RequiredObjects { chains, ..RequiredObjects::default() }, &[])?;

    steps.extend(owners.into_iter().map(Step::DeleteElement));
    // `wanted` is an element as cnm would create it, and `existing` is what the kernel has under the same key. Leave
    // `existing` alone if it differs, for example because it jumps to another chain.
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
        steps.extend(iptables_accept::delete(nft, &accepts)?);
        steps.extend(zones::plan_leaving(nft, network, &accepts)?);
    }
    Ok(steps)
}
