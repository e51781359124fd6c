//! Keeps new pods from getting the addresses of pods that another network, such as flannel, has connected.
//!
//! Such a network uses the same `podCIDR`, but has its own reservations. So the daemon reserves these addresses in
//! cnm's network, too, for as long as their pods run. It finds the pods in the runtime's CNI cache.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use cni_runtime::cache::{SavedResult, Tracker};
use cni_runtime::container::describe;
use cni_runtime::endpoint::Locator;
use ipnet::IpNet;
use model::Problem;
use pod_routes::NETWORK;
use system::message::short_list;

const MAX_NAMES: usize = 5;

/// Reserves the addresses of the running pods that have an address of this node's `pod_cidrs` from another network, and
/// releases the addresses of pods that have ended. Returns a problem that names the pods.
pub(super) fn reserve_addresses(cache: &mut Tracker, pod_cidrs: &[IpNet]) -> anyhow::Result<Option<Problem>> {
    if let Some(error) = cache.refresh().error {
        return Err(error).context("cannot list the addresses of running pods");
    }
    let (own, others): (Vec<&SavedResult>, Vec<&SavedResult>) =
        cache.saved_results().partition(|saved| saved.id.network == NETWORK);
    // Multus saves the result of cnm's network a second time, under its own name.
    let own_pods = BTreeSet::from_iter(own.iter().map(|saved| &saved.id.container));

    let locator = Locator::default();
    let mut pods = BTreeMap::new();
    for saved in others.into_iter().filter(|saved| !own_pods.contains(&saved.id.container)) {
        for address in saved.ips().filter(|address| pod_cidrs.iter().any(|subnet| subnet.contains(address))) {
            if locator.locate(saved).is_in_use {
                pods.insert(address, describe(saved));
            }
        }
    }

    let taken = host_local::block_addresses(NETWORK, &pods.keys().copied().collect())
        .context("cannot reserve the addresses of another network's pods")?;
    if let Some(address) = taken.first() {
        let pod = &pods[address];
        let msg = format!("{pod} has the address {address} from another pod network, and a newer pod has it, too");
        return Ok(Some(Problem::error(msg, "delete that pod, so that its replacement gets another address")));
    }
    if pods.is_empty() {
        return Ok(None);
    }
    let names = short_list(BTreeSet::from_iter(pods.values().map(String::as_str)), MAX_NAMES);
    let msg = format!("these pods still have another pod network: {names}");
    Ok(Some(Problem::warning(msg, "drain this node, or delete these pods; their replacements get cnm's network")))
}
