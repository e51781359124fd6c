//! Disconnects the containers that a power cut has ended.
//!
//! podman calls no `teardown` for them, and those with `--rm`, such as quadlets, never return. Their saved results
//! would keep the network's bridge for good.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::plugin_chain::detach;
use cni_runtime::runtime::{Runtime, lock_network};
use engine_client::owner::possible_podman_id;
use linux::Linux;
use model::{Kernel, LinkName, LockMode, Netns};
use networks::ingress::has_ingress;

/// Disconnects podman's ended containers from `network`, before its first container since the boot starts.
pub(crate) fn disconnect_ended(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    // Reading all saved results would slow down each start. With `ingress`, the bridge exists without containers.
    if let Some(bridge) = network.bridge_name()
        && !has_ingress(network)
        && Linux::open(None)?.link(Netns::Host, &LinkName::Name(bridge))?.is_some()
    {
        return Ok(());
    }
    if list_ended(runtime, network)?.is_empty() {
        return Ok(());
    }
    // One of these containers may be starting again.
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    list_ended(runtime, network)?.iter().try_for_each(|saved| detach(runtime, saved))
}

fn list_ended(runtime: &Runtime, network: &NetworkConfig) -> Result<Vec<SavedResult>, Error> {
    let locator = Locator::default();
    let mut saved_results = runtime.cache.read_network(&network.name)?.saved_results;
    saved_results
        .retain(|saved| possible_podman_id(saved).is_some() && locator.netns_state(saved) == NetnsState::Deleted);
    Ok(saved_results)
}
