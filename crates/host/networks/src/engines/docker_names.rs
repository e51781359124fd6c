//! Saves the names of a Docker container. Docker passes them to no network driver, so they come from an inspection.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::{ENGINE_ID, POD_NAME};
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::repair::{RepairMode, repair};
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::sandbox::lock;
use engine_client::container::ContainerInfo;
use host_local::Identity;
use model::LockMode;
use serde_json::json;

/// Copies a container's id and names into the saved result's `CNI_ARGS` and capabilities.
pub fn copy_names(saved: &mut SavedResult, container: &ContainerInfo) {
    saved.args = [("IgnoreUnknown", "1"), (POD_NAME, container.name()), (ENGINE_ID, &container.id)]
        .map(|(key, value)| (key.into(), value.into()))
        .into();

    let endpoints = container.network_settings.networks.values().filter(|endpoint| endpoint.id == saved.id.container);
    let names: Vec<&String> = endpoints.flat_map(|endpoint| endpoint.names()).collect();
    saved.capabilities.insert("aliases".into(), json!({&saved.id.network: names}));
}

/// Saves a container's id and name in `host-local`, so that the container gets its addresses back after a restart.
pub fn save_holder(saved: &SavedResult, container: &ContainerInfo) -> Result<(), Error> {
    let mut identity = Identity::new(&container.id, container.name());
    identity.has_restart_policy = container.has_restart_policy();
    host_local::set_holder(&saved.id.network, saved.ips(), &identity)
}

/// Gives an attachment the names that its container has after `docker rename`. Does nothing if the container has left
/// the network.
pub fn rename(runtime: &Runtime, listed: &SavedResult, container: &ContainerInfo) -> Result<(), Error> {
    // Docker's request `DeleteEndpoint` takes the same two locks.
    let _locks = (lock_network(&listed.id.network, LockMode::Shared)?, lock(&listed.netns)?);
    let Some(mut saved) = runtime.cache.try_read_again(listed)? else { return Ok(()) };
    if container.network_settings.networks.values().all(|endpoint| endpoint.id != saved.id.container) {
        return Ok(());
    }

    copy_names(&mut saved, container);
    save_holder(&saved, container)?;
    // A repair calls the plugins with the changed saved result, so they replace the names.
    join_errors(&repair(runtime, &Locator::default(), &saved, RepairMode::Everything)?.errors)?;
    // Write the saved result last, because its old name makes the watcher try again.
    runtime.cache.write(&saved)
}
