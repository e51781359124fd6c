//! Selects the networks for `cnm prune`: those that may have stale state of deleted containers, and those that no
//! container uses. The module `pruner` cleans up each network.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{Locator, NetnsState, is_path_of_process};
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
use linux::{Linux, named_netns};
use system::progress;
use system::wait::try_wait_until;

use crate::ingress::has_ingress;
use crate::remove::pruner::Pruner;
pub use crate::remove::pruner::{Keep, PruneOptions, Report};
use crate::remove::unknown;
use crate::store;
use crate::store::snapshot::HostSnapshot;

/// How long the kernel may need to delete a network namespace after its bind mount was removed.
const DELETION_TIMEOUT: Duration = Duration::from_secs(2);
const DELETION_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the kernel has destroyed the network namespaces whose paths were just deleted. Until then, the links of
/// these namespaces still exist, so pruning would treat their containers as running.
pub fn wait_for_deleted_sandboxes(runtime: &Runtime) -> Result<(), Error> {
    let mut deleted = runtime.saved_results()?;
    // Unlike the path of a process, a bind mount keeps its namespace alive.
    deleted.retain(|saved| is_path_of_process(&saved.netns) || !named_netns::is_namespace(Path::new(&saved.netns)));
    let locator = Locator::default();
    deleted.retain(|saved| locator.netns_state(saved) == NetnsState::Deleted);
    if deleted.is_empty() {
        return Ok(());
    }

    // The DNS server `cnm-resolver` has sockets in the containers' namespaces, which keep the namespaces alive. Ask it
    // to close the sockets of deleted containers.
    resolver_client::close_deleted_sandboxes();
    // Poll instead of waiting for a notification. A macvlan container has no link on the host, so the host gets no
    // notification when that container's namespace is destroyed.
    try_wait_until(DELETION_TIMEOUT, DELETION_INTERVAL, || {
        let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?, None)?;
        deleted.retain(|saved| connected.contains(&saved.id));
        Ok(deleted.is_empty())
    })
    .map(drop)
}

/// Returns the networks that `cnm network create` has created and that no container uses.
pub fn unused_networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?, None)?;
    let connected_networks = BTreeSet::from_iter(connected.iter().map(|endpoint| &endpoint.network));
    let snapshot = HostSnapshot::new(runtime);
    let attachments = snapshot.complete_attachments()?;

    let mut networks = snapshot.stored_networks()?.to_vec();
    // A network with `ingress` counts as used even without local containers: this host publishes the ports of other
    // hosts' containers.
    networks.retain(|network| {
        network.metadata.origin == Origin::Cnm
            && !has_ingress(network)
            && !connected_networks.contains(&network.name)
            && !attachments.of(&network.name).any(|saved| attachments.locator().locate(saved).is_in_use)
            // A network also counts as used if a reference plugin has connected a container that cnm does not know.
            && matches!(unknown::find_veth(runtime, network, attachments.all()), Ok(None))
    });
    Ok(networks)
}

/// Removes the stale state of deleted containers from the network with this name or id.
///
/// # Errors
/// If there is no such network, or something cannot be removed.
pub fn prune(runtime: &Runtime, argument: &str, options: &PruneOptions) -> Result<Report, Error> {
    let name = store::network_name(runtime, argument);
    cni_protocol::validate_network_name(&name)?;
    Pruner::with_lock(runtime, options, &name, |pruner| match store::network(runtime, &name) {
        Ok(network) => pruner.prune_network(&network),
        // The network has no usable configuration, but may have left state behind.
        Err(error) if error.code == Code::InvalidConfig => {
            let report = pruner.prune_without_configuration(&name)?;
            if report.is_empty() { Err(error) } else { Ok(report) }
        }
        Err(error) => Err(error),
    })
}

/// Removes the stale state of deleted containers from all networks except `skipped`. This includes networks whose
/// configuration was deleted. Continues with the other networks if one fails.
pub fn prune_all(
    runtime: &Runtime,
    options: &PruneOptions,
    skipped: &[NetworkConfig],
) -> Result<Vec<Result<Report, Error>>, Error> {
    if !options.dry_run {
        runtime.cache.remove_empty_files();
        netfilter::refusals::delete(None);
    }
    let mut networks_with_state: BTreeSet<String> =
        lifecycle::networks_with_links(&mut Linux::open(None)?)?.into_iter().collect();
    let content = runtime.cache.read()?;
    runtime.warn_of_invalid_files(&content.invalid_files);
    networks_with_state.extend(content.saved_results.into_iter().map(|saved| saved.id.network));
    // Prune Multus's own network last. Multus connects a pod to other networks, and its DEL disconnects the pod from
    // all of them. If that DEL ran first, `cnm prune` would not list the pod under those other networks, although
    // `cnm prune --dry-run` does.
    let multus_networks: BTreeSet<String> = content.delegated.into_iter().map(|saved| saved.id.network).collect();
    for name in &multus_networks {
        networks_with_state.remove(name);
    }

    let mut results = Vec::new();
    for network in progress::count("network", store::networks(runtime)?) {
        let has_state = networks_with_state.remove(&network.name);
        let is_unused_built_in = network.is_built_in() && !has_state;
        if !is_unused_built_in && !skipped.contains(&network) && !multus_networks.contains(&network.name) {
            results.push(Pruner::with_lock(runtime, options, &network.name, |pruner| pruner.prune_network(&network)));
        }
    }
    // The networks that remain in `networks_with_state` have links or saved results, but no configuration.
    for name in progress::count("deleted network", networks_with_state) {
        let result = Pruner::with_lock(runtime, options, &name, |pruner| pruner.prune_without_configuration(&name));
        if !result.as_ref().is_ok_and(Report::is_empty) {
            results.push(result);
        }
    }
    results.extend(multus_networks.iter().map(|name| prune(runtime, name, options)));
    if !options.dry_run
        && let Err(error) = store::holders::delete_stale(runtime)
    {
        results.push(Err(error));
    }
    Ok(results)
}
