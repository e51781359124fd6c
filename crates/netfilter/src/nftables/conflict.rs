//! Errors that say which network or endpoint already has what is needed.

use model::KernelError;
use model::errno::EEXIST;

use crate::nftables::definition::{SharedChain, USERS};
use crate::nftables::required::KINDS;
use crate::wire::{Element, Nft, Step};

/// An element that exists or is added by `steps`, and whose range overlaps that of `wanted`.
///
/// The kernel accepts a range that contains another one. Then the order in which they were added decides which one a
/// packet matches.
pub(super) fn find_overlap(nft: &mut Nft, wanted: &Element, steps: &[Step]) -> Result<Option<Element>, KernelError> {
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

/// The error if `found` jumps to another shared chain than `wanted`.
pub(super) fn chain_conflict(nft: &mut Nft, wanted: &Element, found: &Element) -> Result<KernelError, KernelError> {
    let name = wanted.target().unwrap_or_default();
    let Some(SharedChain { kind, device, .. }) = SharedChain::parse(name, &KINDS) else {
        return Ok(owner_conflict(wanted, found));
    };
    let other = found.target().unwrap_or("something else");
    let users = nft.elements(&[&USERS])?;
    let users = users.iter().filter(|user| user.target() == Some(other));
    let networks: Vec<&str> = users.filter_map(|user| Some(user.comment.split_once(", net: ")?.1)).collect();
    let networks = if networks.is_empty() { "no network".into() } else { networks.join(", ") };
    let what = kind.purpose.replace("{device}", &device);
    let message = kind.conflict.replace("{other}", other).replace("{networks}", &networks);
    Ok(KernelError::new(format!("{what} by chain {name}"), EEXIST, message))
}

/// The error if `found` has the key of `wanted` and another owner.
pub(super) fn owner_conflict(wanted: &Element, found: &Element) -> KernelError {
    let holder = if found.comment.is_empty() { "an unknown program" } else { &found.comment };
    let message = format!(
        "it belongs to {holder}; requested by {}; if that attachment no longer exists, delete it (DEL or GC) first",
        wanted.comment
    );
    KernelError::new(format!("add element {wanted} to {}", wanted.set), EEXIST, message)
}
