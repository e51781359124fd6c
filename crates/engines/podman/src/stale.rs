//! Disconnects the containers that have ended without `teardown`.
//!
//! That happens at a power cut, and at each stop of a systemd unit with its own mount namespace (`PrivateTmp=yes`),
//! where netavark cannot open the container's network namespace. Containers with `--rm`, such as quadlets, never return
//! under their id. So they would keep their ports, their addresses and the network's bridge for good.

use std::collections::BTreeSet;
use std::path::Path;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::{detach, network_of};
use cni_runtime::runtime::{Runtime, lock_network};
use engine_client::owner::possible_podman_id;
use linux::Linux;
use model::{Kernel, LinkName, LockMode, Netns};
use networks::ingress::has_ingress;
use networks::store::holders;

/// Before the container `name` joins `network`, disconnects the ended containers for which there is a cheap sign.
/// Reading all saved results would slow down each start. Returns the disconnected attachments.
pub(crate) fn disconnect_expected(
    runtime: &Runtime,
    network: &NetworkConfig,
    name: &str,
) -> Result<Vec<SavedResult>, Error> {
    // podman's names are unique, so such an address belongs to a predecessor.
    if holders::has_address(network, name)? {
        return disconnect_all(runtime);
    }
    // The bridge is missing for the first container since the boot. With `ingress`, it exists without containers.
    if let Some(bridge) = network.bridge_name()
        && !has_ingress(network)
        && Linux::open(None)?.link(Netns::Host, &LinkName::Name(bridge))?.is_some()
    {
        return Ok(Vec::new());
    }
    Ok(disconnect_ended(runtime, runtime.cache.read_network(&network.name)?.saved_results))
}

/// Disconnects the ended containers from all networks of cnm's drivers, because a port may be published in any of them.
/// Returns the disconnected attachments.
pub(crate) fn disconnect_all(runtime: &Runtime) -> Result<Vec<SavedResult>, Error> {
    Ok(disconnect_ended(runtime, runtime.cache.read()?.saved_results))
}

/// Disconnects the ended containers among `saved_results`. A failure in one network is only a warning.
fn disconnect_ended(runtime: &Runtime, saved_results: Vec<SavedResult>) -> Vec<SavedResult> {
    let ended = select_ended(runtime, saved_results);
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
