//! Orders the plugins' repair of published ports that the records have not restored. The first container to be repaired
//! gets a port that several publish.

use std::collections::{HashMap, HashSet};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::runtime::Runtime;
use model::PluginRules;
use netfilter::records::{Rank, Record};

/// Returns the `candidates` that must be repaired after the others, in the order for that.
pub(super) fn select_later<'a>(
    runtime: &Runtime,
    candidates: impl Iterator<Item = &'a SavedResult>,
) -> Result<Vec<&'a SavedResult>, Error> {
    let publishers = Vec::from_iter(candidates.filter(|saved| saved.has_port_mappings()));
    let mut network_counts = HashMap::<_, usize>::new();
    for saved in &publishers {
        *network_counts.entry(&saved.id.container).or_default() += 1;
    }

    let mut ranked = Vec::new();
    for saved in publishers {
        // `allowFrom` guards a port in the container's other networks only once its own network has published it.
        let is_guard = network_counts[&saved.id.container] > 1 && may_have_lists(runtime, saved);
        let rank = match Record::read(&saved.id, PluginRules::Portmap)? {
            Some(record) => Some(record.rank),
            None => runtime.cache.try_saved_at(saved)?.map(Rank::at),
        };
        ranked.push((!is_guard, rank, saved));
    }
    ranked.sort_by_key(|&(is_plain, rank, _)| (is_plain, rank));

    let mut taken = HashSet::new();
    let mut later = Vec::from_iter(ranked.into_iter().map(|(_, _, saved)| saved));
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
