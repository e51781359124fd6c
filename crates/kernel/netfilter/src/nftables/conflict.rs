//! Builds the errors for an ADD that cannot add an element to one of cnm's nftables sets or maps, because another
//! element already has the same key.
//!
//! For example, a map sends each bridge's packets to one chain. If two networks on one bridge have different values of
//! `internal`, they need different chains, so the second network cannot add its element.
//!
//! cnm writes the owner of an element into the element's comment. The errors use these comments to name the owner that
//! is in the way.

use model::KernelError;
use model::errno::EEXIST;
use nf_tables::wire::{Element, Nft, Step};

use crate::nftables::definition::{CHAIN_OWNERS, SharedChain};
use crate::nftables::required::KINDS;

/// Finds an element whose range overlaps the range of `wanted`, in the kernel or among the additions in `steps`.
///
/// cnm must check this itself, because the kernel accepts a range that contains another range. Which of the two a
/// packet matches would depend on the order of their creation.
pub(super) fn find_overlap(nft: &mut Nft, wanted: &Element, steps: &[Step]) -> Result<Option<Element>, KernelError> {
    // An element without `end` is a single key, not a range.
    if wanted.end.is_none() {
        return Ok(None);
    }
    let new = steps.iter().filter_map(|step| match step {
        Step::AddElement(element) if element.set == wanted.set => Some(element.clone()),
        _ => None,
    });
    let mut all = nft.elements(&[wanted.set])?.into_iter().chain(new);
    Ok(all.find(|other| wanted.overlaps(other)))
}

/// Builds the error for two elements of a verdict map that have the same key, but jump to different chains.
///
/// The message names the networks that use the existing element's chain.
///
/// The conflict's error is returned as `Ok`. An `Err` means that these networks could not be read from the kernel.
pub(super) fn chain_conflict(nft: &mut Nft, wanted: &Element, existing: &Element) -> Result<KernelError, KernelError> {
    let name = wanted.target().unwrap_or_default();
    let Some(SharedChain { kind, device, .. }) = SharedChain::parse(name, &KINDS) else {
        return Ok(owner_conflict(wanted, existing));
    };
    let what = format!("{} by chain {name}", kind.purpose.replace("{device}", &device));
    let Some(other) = existing.target() else {
        let message = format!(
            "the entry {existing} in {} conflicts with the entry that cnm must add; unless your own rules need the \
             existing entry, delete it with `nft delete element`",
            existing.set
        );
        return Ok(KernelError::new(what, EEXIST, message));
    };
    // An element's comment ends with the network's name.
    let owners = nft.elements(&[&CHAIN_OWNERS])?;
    let owners = owners.iter().filter(|chain_owner| chain_owner.target() == Some(other));
    let networks: Vec<&str> =
        owners.filter_map(|chain_owner| Some(chain_owner.comment.split_once(", net: ")?.1)).collect();
    let networks = if networks.is_empty() { "an unknown network".into() } else { networks.join(", ") };
    let message = kind.conflict.replace("{other}", other).replace("{networks}", &networks);
    Ok(KernelError::new(what, EEXIST, message))
}

/// Builds the error for an element (`wanted`) that cannot be added, because an element of another network or endpoint
/// (`existing`) already has the same key.
pub(super) fn owner_conflict(wanted: &Element, existing: &Element) -> KernelError {
    let rule_owner = if existing.comment.is_empty() { "an unknown program" } else { &existing.comment };
    let message = format!(
        "this nftables element already belongs to {rule_owner}, so it cannot be added for {}; stop the container that \
         owns the element, or run `cnm disconnect NETWORK CONTAINER`; if that container was deleted, run \
         `cnm prune NETWORK`",
        wanted.comment
    );
    KernelError::new(format!("add element {wanted} to {}", wanted.set), EEXIST, message)
}
