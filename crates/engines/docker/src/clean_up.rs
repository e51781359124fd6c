//! Removes the endpoints that Docker has deleted without telling cnm's network driver. That happens after a crash, or
//! while the driver is unreachable.
//!
//! Docker sets up an endpoint with two requests, and the driver saves a file for each request:
//! - For `CreateEndpoint`, it saves the request itself (`docker_store::endpoint_path`).
//! - For `Join`, it runs the CNI plugins and saves their result. The saved result's container id is Docker's endpoint
//!   id.

use std::path::Path;

use cni_protocol::Error;
use cni_runtime::cache::{STARTING_UNTIL, SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::detach;
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::sandbox::lock;
use engine_client::docker::api;
use engine_client::network::NetworkInfo;
use linux::named_netns;
use model::LockMode;
use networks::engines::multi_engine;
use networks::remove::prune::{PruneOptions, prune};
use networks::store::docker as docker_store;

use crate::before_28;

/// Disconnects deleted containers from Docker's networks, and releases their addresses.
///
/// Call this only while Docker is not starting containers, because a half-started container can look like a deleted
/// one. Errors are logged instead of returned, so that Docker can still activate the driver if one network is damaged.
pub(crate) fn clean_up(runtime: &Runtime) {
    if let Err(error) = clean_networks(runtime) {
        eprintln!("cannot disconnect deleted containers from Docker's networks: {error}");
    }
}

fn clean_networks(runtime: &Runtime) -> Result<(), Error> {
    let networks = multi_engine::descriptions(runtime)?;
    let saved_results = runtime.saved_results()?;
    for network in networks.iter().filter(|network| network.metadata.origin == Origin::Docker) {
        // First disconnect the stopped containers, and then let `prune` remove the network's other stale state. `prune`
        // alone could miss a stopped container: the kernel destroys a deleted namespace with a delay, and until then
        // `prune` treats the container as running.
        let has_ended = |saved: &&SavedResult| {
            !named_netns::is_namespace(Path::new(&saved.netns)) || before_28::is_unfinished(saved)
        };
        let mut ended = attached_to(&saved_results, &network.name).filter(has_ended);
        let disconnected = ended.try_for_each(|saved| disconnect(runtime, network, saved));
        if let Err(error) = disconnected.and_then(|()| prune(runtime, &network.name, &PruneOptions::default())) {
            eprintln!("cannot disconnect deleted containers from network {}: {error}", network.name);
        }
        docker_store::delete_endpoints(&network.metadata.id, |id| matches!(find_saved_result(runtime, id), Ok(None)))?;
    }
    Ok(())
}

/// Disconnects a network's endpoints whose namespaces are deleted. Unlike [`clean_up`], this is safe while Docker
/// starts containers.
pub(crate) fn disconnect_ended(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    for saved in runtime.saved_results_of(&network.name)? {
        // Docker before version 28 creates the namespace only after `Join`, so a container that is still starting may
        // not have one yet.
        if is_docker_endpoint(network, &saved)
            && !saved.capabilities.contains_key(STARTING_UNTIL)
            && !named_netns::is_namespace(Path::new(&saved.netns))
        {
            disconnect(runtime, network, &saved)?;
        }
    }
    Ok(())
}

/// Disconnects the network's endpoints that cnm has in `saved_results`, but that Docker does not list in `info`. `info`
/// is the response of Docker's API for this network.
///
/// The caller must read `saved_results` before it requests `info`. In the opposite order, a container that starts
/// between the two steps would be missing from `info`, and would be disconnected.
pub(crate) fn disconnect_forgotten(
    runtime: &Runtime,
    network: &NetworkConfig,
    saved_results: &[SavedResult],
    info: &NetworkInfo,
) -> Result<(), Error> {
    // Do not trust an empty list: Docker also lists no containers if it cannot read its database.
    if info.containers.is_empty() {
        return Ok(());
    }
    let is_unlisted =
        |saved: &&SavedResult| info.container_name(&saved.id.container).is_none() && is_docker_endpoint(network, saved);
    attached_to(saved_results, &network.name)
        .filter(is_unlisted)
        .try_for_each(|saved| disconnect(runtime, network, saved))
}

/// Returns the saved result of the endpoint with this id.
///
/// # Errors
/// If the endpoint has a saved result that cannot be read.
pub(crate) fn find_saved_result(runtime: &Runtime, endpoint: &str) -> Result<Option<SavedResult>, Error> {
    find_in_cache(runtime, endpoint, |_| true)
}

/// Returns the first of a container's saved results that `is_wanted` accepts. Fails if the wanted one may be in a file
/// that cannot be read. A damaged file is no error, because no later attempt would succeed.
fn find_in_cache(
    runtime: &Runtime,
    container_id: &str,
    is_wanted: impl Fn(&SavedResult) -> bool,
) -> Result<Option<SavedResult>, Error> {
    let content = runtime.cache.read_container(container_id)?;
    let completeness = content.check_complete();
    match content.saved_results.into_iter().find(is_wanted) {
        Some(saved) => Ok(Some(saved)),
        None => completeness.map(|()| None),
    }
}

/// Whether an attachment was created by Docker rather than by `cnm connect`.
pub(crate) fn is_docker_endpoint(network: &NetworkConfig, saved: &SavedResult) -> bool {
    docker_store::endpoint_path(&network.metadata.id, &saved.id.container).exists()
}

/// Disconnects an endpoint for which Docker will not call the driver any more.
pub(crate) fn disconnect(runtime: &Runtime, network: &NetworkConfig, saved: &SavedResult) -> Result<(), Error> {
    let _locks = (lock_network(&network.name, LockMode::Exclusive)?, lock(&saved.netns)?);
    // Another process may have disconnected the endpoint during the wait for the locks, or connected it again.
    if let Some(current) = find_in_cache(runtime, &saved.id.container, |current| current.id == saved.id)? {
        if current.netns != saved.netns || current.result != saved.result {
            return Ok(());
        }
        detach(runtime, &current)?;
    }
    before_28::remove_temporary_netns(&saved.id.container)?;
    docker_store::delete(&docker_store::endpoint_path(&network.metadata.id, &saved.id.container))
}

/// Whether Docker's API confirms that the network does not exist. False if Docker does not respond.
pub fn is_forgotten(network: &NetworkConfig) -> bool {
    matches!(api::network(&network.metadata.id, api::TIMEOUT), Ok(None))
}
