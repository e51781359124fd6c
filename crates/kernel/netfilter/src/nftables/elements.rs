//! Looks up set elements in the kernel, and plans and commits their replacement.

use std::collections::HashMap;

use model::KernelError;
use nf_tables::wire::{Element, MAX_STEPS, Nft, Reply, Request, Step};

/// Looks up elements in the kernel by their keys. Returns `None` for each missing element.
pub(crate) fn look_up_elements<'a>(
    nft: &mut Nft,
    elements: impl Iterator<Item = &'a Element>,
) -> Result<Vec<Option<Element>>, KernelError> {
    let requests: Vec<Request<'_>> = elements.map(Request::Element).collect();
    Ok(nft.ask(&requests)?.replies.into_iter().map(Reply::element).collect())
}

/// Returns the name of the set and the key, which together identify an element.
pub(crate) fn identity(element: &Element) -> (&'static str, Vec<u8>) {
    (element.set.name, element.key.clone())
}

/// Returns the kernel's elements for the keys in `before` and `after`.
pub(crate) fn find_existing(
    nft: &mut Nft,
    before: Vec<Element>,
    after: &[Element],
) -> Result<Vec<Element>, KernelError> {
    let keys: HashMap<_, &Element> = before.iter().chain(after).map(|element| (identity(element), element)).collect();
    Ok(look_up_elements(nft, keys.into_values())?.into_iter().flatten().collect())
}

/// Returns the steps that replace the `existing` elements with the elements in `after`.
pub(crate) fn plan_steps(existing: Vec<Element>, after: Vec<Element>) -> Vec<Step> {
    let mut existing: HashMap<_, Element> = existing.into_iter().map(|element| (identity(&element), element)).collect();
    let mut steps = Vec::with_capacity(existing.len() + after.len());
    for new in after {
        match existing.remove(&identity(&new)) {
            Some(old) if old == new => {}
            old => {
                steps.extend(old.map(Step::DeleteElement));
                steps.push(Step::AddElement(new));
            }
        }
    }
    steps.extend(existing.into_values().map(Step::DeleteElement));
    steps
}

/// Commits the steps of `plan`, which also returns the generation that it has read.
///
/// A transaction must fit into the netlink socket's buffer, so each one has at most [`MAX_STEPS`] steps. `plan` is then
/// called again, and finds the changes that remain.
pub(crate) fn transact_in_parts(
    nft: &mut Nft,
    plan: impl Fn(&mut Nft) -> Result<(u32, Vec<Step>), KernelError>,
) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let (generation, mut steps) = plan(nft)?;
            is_complete = steps.len() <= MAX_STEPS;
            steps.truncate(MAX_STEPS);
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}
