//! Orders the plugins' repair of published ports that the records have not restored. The first container to be repaired
//! gets a port that several publish.

use std::collections::HashSet;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use model::PluginRules;
use netfilter::records::{Rank, Record};

/// Returns the `candidates` that must be repaired after the others, in the order for that.
pub(super) fn select_later<'a>(
    runtime: &Runtime,
    candidates: impl Iterator<Item = &'a SavedResult>,
) -> Result<Vec<&'a SavedResult>, Error> {
    let mut publishers = Vec::new();
    for saved in candidates.filter(|saved| saved.has_port_mappings()) {
        let rank = match Record::read(&saved.id, PluginRules::Portmap)? {
            Some(record) => Some(record.rank),
            None => runtime.cache.try_saved_at(saved)?.map(Rank::at),
        };
        publishers.push((rank, saved));
    }
    let ranks_by_container = publishers.iter().map(|&(rank, saved)| (&saved.id.container, rank)).into_group_map();
    // `allowFrom` guards a port in the container's other networks only once its own network has published it. So such
    // a network precedes the container's others.
    publishers.sort_by_cached_key(|&(rank, saved)| {
        let ranks = &ranks_by_container[&saved.id.container];
        let is_guard = ranks.len() > 1 && may_have_lists(runtime, saved);
        let place = if is_guard { ranks.iter().copied().fold(rank, Ord::min) } else { rank };
        (place, !is_guard, rank)
    });

    let mut taken = HashSet::new();
    let mut later = Vec::from_iter(publishers.into_iter().map(|(_, saved)| saved));
    later.retain(|saved| {
        let ports = HashSet::<_>::from_iter(saved.port_mappings().iter().map(|mapping| mapping.host_port));
        let is_taken = !taken.is_disjoint(&ports);
        taken.extend(ports);
        is_taken
    });
    Ok(later)
}

fn may_have_lists(runtime: &Runtime, saved: &SavedResult) -> bool {
    let Ok(mut network) = network_of(runtime, saved) else { return true };
    runtime.refresh(&mut network).is_err() || network.has_allow_lists()
}
