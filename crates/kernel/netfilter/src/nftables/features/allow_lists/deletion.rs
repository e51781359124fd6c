//! Deletes the chains and sets of allow-lists.

use std::collections::{BTreeSet, HashSet};

use model::KernelError;

use super::{ListsId, MARKER, applied};
use crate::nftables::definition::{INET, SharedChain};
use crate::nftables::private_table::plan_deletions;
use crate::wire::{Nft, Reply, Request, Step};

/// Returns the further steps for a transaction that deletes `chains`. For each marker among them, the steps release its
/// interface. With a network's last marker, they delete its lists.
pub(crate) fn plan_for_markers(nft: &mut Nft, chains: &[SharedChain]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    let mut unused = BTreeSet::new();
    for marker in chains {
        let Some(id) = ListsId::of_marker(marker) else { continue };
        let elements = id.device_elements(&marker.device);
        let replies = nft.ask(&elements.each_ref().map(Request::Element))?.replies;
        let existing = Vec::from_iter(replies.into_iter().filter_map(Reply::element));
        // An element that differs leads to another network's lists.
        if existing.iter().all(|element| elements.contains(element)) {
            steps.extend(existing.into_iter().map(Step::DeleteElement));
        }
        unused.insert(id);
    }
    if unused.is_empty() {
        return Ok(steps);
    }

    let deleted: HashSet<String> = chains.iter().map(SharedChain::name).collect();
    for chain in nft.chains(Some(INET))?.iter().filter(|chain| !deleted.contains(&chain.name)) {
        if let Some(id) = SharedChain::parse(&chain.name, &[&MARKER]).as_ref().and_then(ListsId::of_marker) {
            unused.remove(&id);
        }
    }
    for id in unused {
        applied::delete(&id.0)?;
        let prefix = id.name("");
        steps.extend(plan_deletions(nft, INET, |name| name.starts_with(&prefix))?);
    }
    Ok(steps)
}
