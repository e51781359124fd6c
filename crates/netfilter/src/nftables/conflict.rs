//! Builds the errors for an ADD that needs a key in one of cnm's nftables sets or maps, when the key is already taken.
//!
//! For example, two networks on one bridge have different values of `internal`, but a map can send the bridge's packets
//! to only one chain. The errors name the other network or endpoint (the owner), which is read from the comments of set
//! elements.

use model::KernelError;
use model::errno::EEXIST;

use crate::nftables::definition::{CHAIN_OWNERS, SharedChain};
use crate::nftables::required::KINDS;
use crate::wire::{Element, Nft, Step};

/// Finds an element whose range overlaps the range of `wanted`, in the kernel or among the additions in `steps`.
///
/// cnm must check this itself, because the kernel accepts a range that contains another range. Which of the two a
/// packet matches would depend on the order of their creation.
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

/// Returns the error for a map key that is taken: the `existing` element jumps to another chain than the `wanted`
/// element. The error names the networks that use the other chain. `Err` means that listing them has failed.
pub(super) fn chain_conflict(nft: &mut Nft, wanted: &Element, existing: &Element) -> Result<KernelError, KernelError> {
    let name = wanted.target().unwrap_or_default();
    let Some(SharedChain { kind, device, .. }) = SharedChain::parse(name, &KINDS) else {
        return Ok(owner_conflict(wanted, existing));
    };
    let what = format!("{} by chain {name}", kind.purpose.replace("{device}", &device));
    let Some(other) = existing.target() else {
        let message = format!(
            "{} has an entry {existing} that jumps to no chain; delete the entry with `nft delete element`, \
             unless your own rules need it",
            existing.set
        );
        return Ok(KernelError::new(what, EEXIST, message));
    };
    let owners = nft.elements(&[&CHAIN_OWNERS])?;
    let owners = owners.iter().filter(|chain_owner| chain_owner.target() == Some(other));
    let networks: Vec<&str> =
        owners.filter_map(|chain_owner| Some(chain_owner.comment.split_once(", net: ")?.1)).collect();
    let networks = if networks.is_empty() { "an unknown network".into() } else { networks.join(", ") };
    let message = kind.conflict.replace("{other}", other).replace("{networks}", &networks);
    Ok(KernelError::new(what, EEXIST, message))
}

/// Returns the error for an element that has the key of `wanted`, but belongs to another network or endpoint.
pub(super) fn owner_conflict(wanted: &Element, existing: &Element) -> KernelError {
    let holder = if existing.comment.is_empty() { "an unknown program" } else { &existing.comment };
    let message = format!(
        "the entry is needed for this attachment or network ({}), but belongs to {holder}; stop the container that \
         has the entry, or run `cnm disconnect NETWORK CONTAINER`; if that container was deleted, run \
         `cnm prune NETWORK`",
        wanted.comment
    );
    KernelError::new(format!("add element {wanted} to {}", wanted.set), EEXIST, message)
}
