//! Disconnects the containers that have ended without `teardown`.
//!
//! That happens at a power cut, and at each stop of a systemd unit with a mount namespace of its own (`PrivateTmp=yes`),
//! where netavark cannot open the container's network namespace. Containers with `--rm`, such as quadlets, never return
//! under their id. So they would keep their ports, their addresses and the network's bridge for good.

use std::collections::BTreeSet;
use std::path::Path;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::{detach, network_of};
use cni_runtime::runtime::{Runtime, lock_network};
use engine_client::owner::possible_podman_id;
use model::LockMode;

/// Disconnects podman's ended containers from all networks of cnm's drivers, because a container's port may be
/// published in any of its networks. Returns the disconnected attachments. A failure is only a warning.
pub(crate) fn disconnect_ended(runtime: &Runtime) -> Vec<SavedResult> {
    let ended = match runtime.cache.read() {
        Ok(content) => select_ended(runtime, content.saved_results),
        Err(error) => {
            runtime.warn(format!("cannot look for containers that have ended: {error}"));
            return Vec::new();
        }
    };

    let mut disconnected = Vec::new();
    for name in BTreeSet::from_iter(ended.iter().map(|saved| &saved.id.network)) {
        match disconnect_ended_from(runtime, name) {
            Ok(saved_results) => disconnected.extend(saved_results),
            Err(error) => warn(runtime, name, &error),
        }
    }
    disconnected
}

/// Warns that the clean-up of a network has failed.
pub(crate) fn warn(runtime: &Runtime, network: &str, error: &Error) {
    runtime.warn(format!("network {network} has stale state: {error}; run `cnm prune {network}`"));
}

/// Whether one of the `ended` attachments has requested the same MAC address as `saved`.
pub(crate) fn includes_mac_of(ended: &[SavedResult], saved: &SavedResult) -> bool {
    let Some(mac) = saved.capabilities.get("mac") else { return false };
    ended.iter().any(|other| other.capabilities.get("mac") == Some(mac))
}

fn disconnect_ended_from(runtime: &Runtime, network: &str) -> Result<Vec<SavedResult>, Error> {
    // Read the results again under the lock: one of these containers may be starting again.
    let _lock = lock_network(network, LockMode::Exclusive)?;
    let ended = select_ended(runtime, runtime.cache.read_network(network)?.saved_results);
    ended.iter().try_for_each(|saved| detach(runtime, saved))?;
    Ok(ended)
}

/// Keeps the attachments whose network namespace podman has deleted.
fn select_ended(runtime: &Runtime, mut saved_results: Vec<SavedResult>) -> Vec<SavedResult> {
    let locator = Locator::default();
    saved_results.retain(|saved| {
        // A container that starts in another mount namespace has no process yet, and only its mount point shows here.
        possible_podman_id(saved).is_some()
            && matches!(Path::new(&saved.netns).try_exists(), Ok(false))
            && network_of(runtime, saved).is_ok_and(|network| network.metadata.origin == Origin::Podman)
            && locator.netns_state(saved) == NetnsState::Deleted
    });
    saved_results
}
