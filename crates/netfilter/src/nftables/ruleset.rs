//! Creates, compares and deletes the chains and set elements in cnm's nftables tables.
//!
//! - `RequiredObjects` lists the objects that a plugin needs.
//! - A *shared chain* has the rules for one interface or subnet.
//! - A chain's *owners* are the networks and endpoints that need it. The map `CHAIN_OWNERS` (`chain_users` in the
//!   kernel) lists them.
//! - A *tag* is the pair of hashes that identifies an owner in an element's comment.
//! - *Accept rules* are cnm's rules in other programs' firewalls.
//!
//! Every change is one transaction, and a *step* is one of its netlink messages. A transaction is planned from a
//! snapshot and normally carries the snapshot's generation id, so the kernel refuses it if another program has changed
//! the ruleset meanwhile.

mod deletion;
mod snapshot;

use model::errno::EEXIST;
use model::{Intent, KernelError, Owner, OwnerTag, RuleConflict, RuleOwner};

pub(crate) use self::deletion::{
    OwnerFilter, delete_elements, delete_endpoint, delete_owner_elements, delete_owners, has_selected_owner,
    remove_invalid,
};
use self::snapshot::has_same_range_and_verdict;
pub(super) use self::snapshot::{Snapshot, compare_rules, look_up};
use crate::foreign::{other_tables, records};
use crate::nftables::conflict::{chain_conflict, find_overlap, owner_conflict};
use crate::nftables::definition::{CHAIN_OWNERS, SharedChain};
use crate::nftables::owners;
use crate::nftables::required::RequiredObjects;
use crate::wire::{Element, Nft, Reply, Request, Step};

/// A callback that adds changes to the transaction of [`install_with`]. It gets the kernel's replies to that function's
/// `requests`.
pub(crate) type PlanMore<'a> = &'a mut dyn FnMut(&mut Nft, &[Reply]) -> Result<Vec<Step>, KernelError>;

/// The state that [`install`] found before it made its changes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InstallFindings {
    /// Whether a shared chain was missing.
    pub(crate) has_new_chains: bool,
    /// Whether a network or endpoint was newly registered in `CHAIN_OWNERS` as an owner of a shared chain.
    pub(crate) has_new_owners: bool,
    /// Whether a required element of the map `CHAIN_OWNERS` seems to come from a saved ruleset that
    /// [`nft -f` has loaded](owners::is_loaded).
    pub(crate) had_loaded_owners: bool,
}

/// Creates the chains, sets and elements of `required` that are missing, in one transaction.
pub(crate) fn install(nft: &mut Nft, required: &RequiredObjects) -> Result<InstallFindings, KernelError> {
    install_with(nft, required, &[], &mut |_, _| Ok(Vec::new()))
}

/// Creates the missing objects like [`install`], and adds the caller's changes to the same transaction.
///
/// `plan_more` gets the kernel's replies to the lookups in `requests`, and returns these changes.
pub(crate) fn install_with(
    nft: &mut Nft,
    required: &RequiredObjects,
    requests: &[Request<'_>],
    plan_more: PlanMore<'_>,
) -> Result<InstallFindings, KernelError> {
    let mut findings = InstallFindings::default();
    nft.transact(|nft| {
        let snapshot = look_up(nft, required, requests)?;
        let new_chains =
            required.chains.iter().zip(&snapshot.chains).filter(|(_, snapshot)| snapshot.use_count.is_none());
        let mut new_chains: Vec<SharedChain> = new_chains.map(|(chain, _)| chain.clone()).collect();
        findings.has_new_chains |= !new_chains.is_empty();
        for (_, existing) in snapshot.elements.iter().filter(|(wanted, _)| wanted.set.name == CHAIN_OWNERS.name) {
            findings.has_new_owners |= existing.is_none();
            findings.had_loaded_owners |= existing.as_ref().is_some_and(owners::is_loaded);
        }
        // Normally, a subnet's accept rules in other programs' firewalls are checked only when cnm creates its own
        // chain for that subnet. But `nft -f` can restore cnm's chains without those accept rules. In that case, treat
        // cnm's chains as new.
        if findings.had_loaded_owners {
            new_chains.clone_from(&required.chains);
        }

        let mut steps = snapshot.create_chains(nft)?;
        for (wanted, existing) in snapshot.elements {
            steps.extend(plan_element(nft, wanted, existing, &steps)?);
        }
        steps.extend(other_tables::plan_correction(nft, &records::accepts(&new_chains))?);
        steps.extend(plan_more(nft, &snapshot.replies)?);
        Ok((Some(snapshot.generation), steps))
    })?;
    Ok(findings)
}

/// Returns the conflicts with existing chains and set elements that would make [`install`] fail. Changes nothing.
///
/// A chain from the same network's earlier configuration is no conflict, because ADD would delete it. `intents`
/// describes the rules that the current configuration needs.
pub(crate) fn find_conflicts(
    nft: &mut Nft,
    required: &RequiredObjects,
    owner: &Owner,
    intents: &[Intent],
) -> Result<Vec<RuleConflict>, KernelError> {
    let mut conflicts = Vec::new();
    for (wanted, mut existing) in look_up(nft, required, &[])?.elements {
        if existing.is_none() {
            existing = find_overlap(nft, &wanted, &[])?;
        }
        let Some(existing) = existing else { continue };
        let error = match plan_element(nft, wanted, Some(existing.clone()), &[]) {
            Ok(_) => continue,
            Err(error) if error.errno == EEXIST => error,
            Err(error) => return Err(error),
        };

        // The existing element jumps to a chain. Report one conflict for each network or endpoint that uses this chain,
        // so that the caller can ignore deleted networks and endpoints.
        let mut chain_owners = nft.elements(&[&CHAIN_OWNERS])?;
        chain_owners.retain(|chain_owner| chain_owner.target() == existing.target());
        let contradicting = owners::find_contradicting(&chain_owners, owner, intents);
        for chain_owner in chain_owners.iter().filter(|chain_owner| !contradicting.contains(chain_owner)) {
            // Only the id is needed, so pass no interface (`""`) and no address.
            let holder = RuleOwner::of_comment(&chain_owner.comment, "", None).map(|holder| holder.id);
            conflicts.push(RuleConflict { error: error.clone(), holder });
        }
        if chain_owners.is_empty() {
            conflicts.push(RuleConflict { error, holder: None });
        }
    }
    Ok(conflicts)
}

/// Returns the steps that create or replace an element. `steps` are the earlier steps of the same transaction.
fn plan_element(
    nft: &mut Nft,
    wanted: Element,
    mut existing: Option<Element>,
    steps: &[Step],
) -> Result<Vec<Step>, KernelError> {
    let is_plain_range = wanted.end.is_some() && wanted.verdict.is_none();
    if is_plain_range && !existing.as_ref().is_some_and(|existing| has_same_range_and_verdict(existing, &wanted)) {
        // COMPAT(0.2.0): that release's DEL leaves its subnet in the sets `ipmasq_subnets4` and `ipmasq_subnets6`. The
        // kernel refuses overlapping subnets in a set, so delete those that overlap the new subnet.
        let overlapping = nft.elements(&[wanted.set])?.into_iter().filter(|other| wanted.overlaps(other));
        let changes = overlapping.map(Step::DeleteElement).chain([Step::AddElement(wanted.clone())]);
        return Ok(changes.filter(|step| !steps.contains(step)).collect());
    }
    if existing.is_none() {
        existing = find_overlap(nft, &wanted, steps)?;
    }

    match existing {
        None => Ok(vec![Step::AddElement(wanted)]),
        Some(existing) if OwnerTag::read(&existing.comment) != OwnerTag::read(&wanted.comment) => {
            Err(owner_conflict(&wanted, &existing))
        }
        // Keep the element if it is correct and was not restored by `nft -f`.
        // COMPAT(0.1.0-beta): compare the comments, too. After an upgrade from that release, a flag in the comment says
        // that the network lacks some rules. ADD creates these rules, and must remove the flag.
        Some(existing)
            if (&existing.verdict, &existing.comment) == (&wanted.verdict, &wanted.comment)
                && !owners::is_loaded(&existing) =>
        {
            Ok(Vec::new())
        }
        // An element without a comment sends an interface's or subnet's packets to a chain. `existing` sends them to a
        // different chain than `wanted`. Do not replace `existing`, because another network may need it.
        Some(existing) if wanted.comment.is_empty() => Err(chain_conflict(nft, &wanted, &existing)?),
        Some(_) => Ok(vec![Step::DeleteElement(wanted.clone()), Step::AddElement(wanted)]),
    }
}

/// Returns a message for each required object that is missing or different.
pub(crate) fn compare(nft: &mut Nft, required: &RequiredObjects) -> Result<Vec<String>, KernelError> {
    let snapshot = look_up(nft, required, &[])?;
    let mut differences = snapshot.compare_chains(nft)?;
    differences
        .extend(snapshot.elements.iter().filter_map(|(wanted, existing)| compare_element(wanted, existing.as_ref())));
    differences.extend(other_tables::compare(nft, &required.accepts())?);
    Ok(differences)
}

fn compare_element(wanted: &Element, existing: Option<&Element>) -> Option<String> {
    let element = format!("element {wanted} of {}", wanted.set);
    match existing {
        None => Some(format!("{element} is missing")),
        Some(existing) if OwnerTag::read(&existing.comment) != OwnerTag::read(&wanted.comment) => {
            Some(format!("{element} belongs to {}", existing.comment))
        }
        Some(existing) if existing.verdict != wanted.verdict => {
            let target = |element: &Element| element.target().unwrap_or("no chain").to_owned();
            Some(format!("{element} jumps to {}, not {}", target(existing), target(wanted)))
        }
        Some(_) => None,
    }
}
