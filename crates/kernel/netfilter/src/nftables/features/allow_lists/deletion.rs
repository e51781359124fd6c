//! Deletes the chains and sets of allow-lists.

use std::collections::{BTreeSet, HashSet};

use model::{KernelError, OwnerTag};
use nf_tables::definition::INET;
use nf_tables::private_table::plan_deletions;
use nf_tables::wire::{Element, Nft, Reply, Request, Step};
use system::lock::are_allow_lists_locked;

use super::host_ports::{self, PORTS_BASE, PORTS_CHAIN};
use super::{
    BASE, CHAINS_BY_INPUT, CHAINS_BY_OUTPUT, FOREIGN_BASE, HOST_ENTRY_BASE, INTERFACES, ListsId, MARKER, parse_name,
    stamps,
};
use crate::nftables::definition::SharedChain;
use crate::stamp_filter;

/// Whether an element of `chain_users` owns a marker for a container that is about to get its link. Also true if that
/// is unknown.
pub(crate) fn is_locked(chain_owner: &Element) -> bool {
    let is_marker = chain_owner.target().is_some_and(|name| SharedChain::parse(name, &[&MARKER]).is_some());
    is_marker
        && OwnerTag::read(&chain_owner.comment).is_some_and(|owner| are_allow_lists_locked(&owner).unwrap_or(true))
}

/// Returns the further steps for a transaction that deletes `chains`. For each marker among them, the steps release its
/// interface, whose tc filters this function deletes at once. With a network's last marker, the steps delete its lists,
/// and with the host's last marker the base chains.
pub(crate) fn plan_for_markers(nft: &mut Nft, chains: &[SharedChain]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    let mut released = BTreeSet::new();
    for marker in chains {
        let Some(id) = ListsId::of_marker(marker) else { continue };
        let elements = id.device_elements(&marker.device);
        let replies = nft.ask(&elements.each_ref().map(Request::Element))?.replies;
        let existing = Vec::from_iter(replies.into_iter().filter_map(Reply::element));
        // An element that differs leads to another network's lists.
        if existing.iter().all(|element| elements.contains(element)) {
            stamp_filter::delete(&marker.device)?;
            steps.extend(stamps::plan_release(nft, &marker.device)?);
            steps.extend(existing.into_iter().map(Step::DeleteElement));
        }
        released.insert(id);
    }
    if released.is_empty() {
        return Ok(steps);
    }

    let deleted: HashSet<String> = chains.iter().map(SharedChain::name).collect();
    let mut used = BTreeSet::new();
    for chain in nft.chains(Some(INET))?.iter().filter(|chain| !deleted.contains(&chain.name)) {
        used.extend(SharedChain::parse(&chain.name, &[&MARKER]).as_ref().and_then(ListsId::of_marker));
    }

    steps.extend(stamps::plan_deletion(nft, &used)?);
    if used.is_empty() {
        // Unlike other features' base chains, these cost every forwarded packet several look-ups. Lists that have lost
        // their marker go, too, because they refer to the shared objects.
        let shared_names = shared_object_names();
        let is_of_lists = |name: &str| shared_names.iter().any(|shared| shared == name) || parse_name(name).is_some();
        steps.extend(plan_deletions(nft, INET, is_of_lists)?);
    } else {
        for id in released.difference(&used) {
            let prefix = id.name("");
            steps.extend(host_ports::plan_deletion(nft, |_, chain| chain.starts_with(&prefix))?);
            steps.extend(plan_deletions(nft, INET, |name| name.starts_with(&prefix))?);
        }
    }
    Ok(steps)
}

/// Returns the names of the chains and sets that all networks with allow-lists share, and that nothing else needs.
fn shared_object_names() -> Vec<String> {
    let bases = [&BASE, &FOREIGN_BASE, &HOST_ENTRY_BASE, &PORTS_BASE, &stamps::INET_BASE];
    let chains = bases.into_iter().flat_map(|base| (base.chains)());
    let sets = [&INTERFACES, &CHAINS_BY_INPUT, &CHAINS_BY_OUTPUT, &stamps::OUTPUTS]
        .into_iter()
        .chain(PORTS_BASE.sets.iter().copied());
    chains.map(|chain| chain.name).chain([PORTS_CHAIN.to_owned()]).chain(sets.map(|set| set.name.to_owned())).collect()
}
