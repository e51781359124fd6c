//! Creates, compares and deletes the chains and set elements in cnm's nftables tables. A plugin lists the objects that
//! it needs in `RequiredObjects`, and `install` creates the missing ones.
//!
//! This module creates and compares the accept rules together with their marker chains.
//!
//! Every change is one transaction, which is planned from a snapshot of the kernel's objects. It normally carries the
//! snapshot's generation id, so the kernel refuses it if another program has changed the ruleset meanwhile.

mod deletion;
mod snapshot;

use itertools::Itertools;
use model::errno::EEXIST;
use model::{AttachmentId, Intent, KernelError, OwnerTag, RuleConflict, RuleOwner};
use nf_tables::definition::{BRIDGE, INET};
use nf_tables::wire::{Element, Nft, Reply, Request, Step};

pub(crate) use self::deletion::{
    OwnerFilter, delete_elements, delete_endpoint, delete_owner_elements, delete_owners, has_selected_owner,
    remove_invalid,
};
pub(super) use self::snapshot::{Snapshot, compare_rules, look_up};
use self::snapshot::{find_missing_objects, has_same_range_and_verdict};
use crate::foreign::{marker_chains, other_tables};
use crate::nftables::conflict::{chain_conflict, find_overlap, owner_conflict};
use crate::nftables::definition::{Base, CHAIN_OWNERS, SharedChain};
use crate::nftables::features::forward_filter;
use crate::nftables::owners;
use crate::nftables::required::{BASES, RequiredObjects};

/// A callback that adds changes to the transaction of [`install_with`]. It gets the kernel's replies to that function's
/// `requests`.
pub(crate) type PlanMore<'a> = &'a mut dyn FnMut(&mut Nft, &[Reply], InstallFindings) -> Result<Vec<Step>, KernelError>;

/// The state that [`install`] found before it made its changes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InstallFindings {
    /// Whether `install` had to create a shared chain.
    pub(crate) has_new_chains: bool,
    /// Whether `install` had to add an element to `CHAIN_OWNERS`.
    pub(crate) has_new_owners: bool,
    /// Whether cnm's rules seem to have been restored from a saved ruleset with `nft -f`. [`owners::is_loaded`]
    /// explains how such a restore is recognised.
    pub(crate) had_loaded_owners: bool,
}

/// Creates the chains, sets and elements of `required` that are missing, in one transaction.
pub(crate) fn install(nft: &mut Nft, required: &RequiredObjects) -> Result<InstallFindings, KernelError> {
    install_with(nft, required, &[], &mut |_, _, _| Ok(Vec::new()))
}

/// Creates the missing objects like [`install`], and lets the caller add its own changes to the same transaction.
///
/// If the callback `plan_more` needs to know the kernel's state, pass the lookups in `requests`.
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
        // Normally, cnm adds a subnet's accept rules only when it creates the subnet's chain (`new_chains`). But
        // `nft -f` can restore cnm's chains without the accept rules. After such a restore, treat all required chains
        // as new, so that their accept rules are checked, too.
        if findings.had_loaded_owners {
            new_chains.clone_from(&required.chains);
        }

        let mut steps = snapshot.create_chains(nft)?;
        if !steps.is_empty() && required.has_reduced_forward_filter() {
            steps = create_chains_with_installed_form(nft, required)?;
        }
        for (wanted, existing) in snapshot.elements {
            steps.extend(plan_element(nft, wanted, existing, &steps)?);
        }
        steps.extend(other_tables::plan_correction(nft, &marker_chains::accepts(&new_chains))?);
        steps.extend(plan_more(nft, &snapshot.replies, findings)?);
        Ok((Some(snapshot.generation), steps))
    })?;
    Ok(findings)
}

/// The steps that add what the kernel lacks.
pub(crate) struct Missing {
    /// The generation of the ruleset from which the steps were planned.
    pub(crate) generation: u32,
    pub(crate) chains: Vec<Step>,
    pub(crate) elements: Vec<Step>,
}

/// Plans the missing chains and elements of `required`. Unlike [`install`], it replaces no element, and skips one that
/// conflicts with another.
pub(crate) fn plan_missing(nft: &mut Nft, required: &RequiredObjects) -> Result<Missing, KernelError> {
    let snapshot = look_up(nft, required, &[])?;
    let chains = if required.has_reduced_forward_filter() {
        create_chains_with_installed_form(nft, required)?
    } else {
        snapshot.create_chains(nft)?
    };
    let mut elements = Vec::new();
    for (wanted, existing) in snapshot.elements {
        if existing.is_none() && find_overlap(nft, &wanted, &elements)?.is_none() {
            elements.push(Step::AddElement(wanted));
        }
    }
    Ok(Missing { generation: snapshot.generation, chains, elements })
}

/// Wakes cnm's dormant tables, and creates the missing sets and empty chains of each firewall feature whose chains
/// exist. [`install`] creates them only together with a chain, because looking for them would slow down ADD.
pub(crate) fn restore_base_objects(nft: &mut Nft) -> Result<(), KernelError> {
    for table in [INET, BRIDGE] {
        if nft.ask(&[Request::Table(table)])?.replies[0].is_dormant() {
            nft.commit(&[Step::WakeTable(table)])?;
        }
    }
    nft.transact(|nft| {
        let mut steps = Vec::new();
        for base in BASES {
            let chains = (base.chains)();
            let requests = Vec::from_iter(chains.iter().map(|chain| Request::Chain(chain.table, &chain.name)));
            if nft.ask(&requests)?.replies.iter().all(Reply::exists) && !find_missing_objects(nft, base)?.is_empty() {
                steps.extend(base.create_objects());
            }
        }
        Ok((None, steps))
    })
}

/// Returns the steps that create the missing chains of `required`.
pub(crate) fn plan_chains(nft: &mut Nft, required: &RequiredObjects) -> Result<Vec<Step>, KernelError> {
    look_up(nft, required, &[])?.create_chains(nft)
}

/// Returns the steps that create the chains of `required`, with the largest form of the forward filter that the kernel
/// has. Restoring a smaller form would delete the rules that other networks need, such as their gateway modes.
fn create_chains_with_installed_form(nft: &mut Nft, required: &RequiredObjects) -> Result<Vec<Step>, KernelError> {
    let mut required = required.clone();
    for (chain, form) in forward_filter::SIGNS_OF_FORMS {
        if nft.ask(&[Request::Chain(INET, chain)])?.replies[0].exists() {
            required.add_base(form);
        }
    }
    plan_chains(nft, &required)
}

/// Returns the conflicts with existing chains and set elements that would make [`install`] fail for `chains`. For
/// example, another network may already masquerade an overlapping subnet on the same bridge. Changes nothing.
///
/// A chain that is left over from an earlier configuration of the same network does not count as a conflict, because
/// ADD would delete that chain.
pub(crate) fn find_conflicts(
    nft: &mut Nft,
    chains: Vec<SharedChain>,
    attachment: &AttachmentId,
    intents: &[Intent],
) -> Result<Vec<RuleConflict>, KernelError> {
    let required = RequiredObjects { chains, ..RequiredObjects::default() };
    let mut conflicts = Vec::new();
    for (wanted, mut existing) in look_up(nft, &required, &[])?.elements {
        if existing.is_none() {
            existing = find_overlap(nft, &wanted, &[])?;
        }
        let Some(existing) = existing else { continue };
        let error = match plan_element(nft, wanted, Some(existing.clone()), &[]) {
            Ok(_) => continue,
            Err(error) if error.errno == EEXIST => error,
            Err(error) => return Err(error),
        };

        // Each owner of the conflicting element's chain gets its own `RuleConflict`, so that the caller can ignore the
        // owners that no longer exist.
        let mut chain_owners = nft.elements(&[&CHAIN_OWNERS])?;
        chain_owners.retain(|chain_owner| chain_owner.target() == existing.target());
        let contradicting = owners::find_contradicting(&chain_owners, attachment, intents);
        for chain_owner in chain_owners.iter().filter(|chain_owner| !contradicting.contains(chain_owner)) {
            // Only the owner's id matters here, so pass no interface (`""`) and no address (`None`) to the parser.
            let rule_owner = RuleOwner::of_comment(&chain_owner.comment, "", None).map(|rule_owner| rule_owner.id);
            conflicts.push(RuleConflict { error: error.clone(), rule_owner });
        }
        if chain_owners.is_empty() {
            conflicts.push(RuleConflict { error, rule_owner: None });
        }
    }
    Ok(conflicts)
}

/// Returns the steps that create or replace the set element `wanted`, or an error if it conflicts with an element in
/// the kernel. `existing` is the kernel's element with the same key. `steps` are the earlier steps of the same
/// transaction.
fn plan_element(
    nft: &mut Nft,
    wanted: Element,
    mut existing: Option<Element>,
    steps: &[Step],
) -> Result<Vec<Step>, KernelError> {
    // A plain range is an element such as a subnet, in a set whose elements do not jump to chains.
    let is_plain_range = wanted.end.is_some() && wanted.verdict.is_none();
    if is_plain_range && !existing.as_ref().is_some_and(|existing| has_same_range_and_verdict(existing, &wanted)) {
        // The kernel refuses overlapping subnets in a set, and a saved ruleset may have brought some back.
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
        // The element is already correct, so keep it.
        //
        // An element of `CHAIN_OWNERS` that `nft -f` has restored (`is_loaded`) does not count as correct. It must be
        // rewritten, or every later call would detect the same restore again.
        Some(existing)
            if (&existing.verdict, &existing.comment) == (&wanted.verdict, &wanted.comment)
                && !owners::is_loaded(&existing) =>
        {
            Ok(Vec::new())
        }
        // `existing` sends the packets of an interface or subnet to a different chain than `wanted` would. Such
        // elements have no comment that names an owner, because several networks may rely on them. Report a conflict,
        // because replacing `existing` could break one of these networks.
        Some(existing) if wanted.comment.is_empty() => Err(chain_conflict(nft, &wanted, &existing)?),
        Some(_) => Ok(vec![Step::DeleteElement(wanted.clone()), Step::AddElement(wanted)]),
    }
}

/// Returns a message for each required object that is missing or different.
pub(crate) fn compare(nft: &mut Nft, required: &RequiredObjects) -> Result<Vec<String>, KernelError> {
    let mut differences = compare_bases(nft, &required.bases)?;
    let snapshot = look_up(nft, &RequiredObjects { bases: Vec::new(), ..required.clone() }, &[])?;
    differences.extend(snapshot.compare_chains(nft)?);
    differences
        .extend(snapshot.elements.iter().filter_map(|(wanted, existing)| compare_element(wanted, existing.as_ref())));
    differences.extend(other_tables::compare(nft, &required.accepts())?);
    Ok(differences)
}

/// Returns a message for each chain or set of the `bases` that is missing or has lost rules.
pub(crate) fn compare_bases(nft: &mut Nft, bases: &[&'static Base]) -> Result<Vec<String>, KernelError> {
    if bases.is_empty() {
        return Ok(Vec::new());
    }
    // A base is a static, so its address identifies it.
    let name = bases.iter().map(|base| format!("{:p}", *base)).join(" ");
    let required = RequiredObjects { bases: bases.to_vec(), ..RequiredObjects::default() };
    nft.compare_once(&name, |nft| look_up(nft, &required, &[])?.compare_chains(nft))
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
