//! Removes networks: their configuration files, links, firewall rules and address reservations.

pub mod dependent_networks;
pub mod pod_network;
pub mod prune;
mod pruner;
pub mod revert_to_reference;
pub mod successors;
pub mod uninstall;
mod unknown;

use std::collections::BTreeSet;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::{detach, network_of};
use cni_runtime::runtime::{Runtime, lock_network};
use linux::Linux;
use model::{AttachmentId, LockMode};
use system::lock::add::{self, Adds};
use system::progress;

use crate::cluster::definitions::{self, OverlayRemoval};
use crate::cni_status::is_invalid_configuration;
use crate::engines::multi_engine;
use crate::properties::has_pod_routes;
use crate::remove::pruner::{PruneOptions, Pruner, Report};
use crate::store::unlisted::Unlisted;
use crate::{ingress, store};

/// What a removal does if containers are still connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfInUse {
    /// The removal fails.
    Refuse,
    /// `--force`: the removal continues, and the containers lose their connections.
    Force,
}

/// Removes the networks that [`prune::unused_networks`] has found. Continues after a failure.
///
/// # Errors
/// If another command holds the configuration lock for too long.
pub fn remove_unused(
    runtime: &Runtime,
    networks: &[NetworkConfig],
    options: &PruneOptions,
) -> Result<Vec<Result<Report, Error>>, Error> {
    if networks.is_empty() {
        return Ok(Vec::new());
    }
    let _lock = runtime.lock_configurations()?;
    let remove = |network: &NetworkConfig| {
        let report = if options.dry_run {
            Pruner::new(runtime, options, &network.name)?.prune_network(network)?
        } else {
            remove_network(runtime, network, IfInUse::Refuse)?
        };
        Ok(Report { is_network_removed: true, ..report })
    };
    Ok(progress::count("unused network", networks).map(remove).collect())
}

/// Checks that `cnm` may remove a network: it must not be built in, or belong to podman or Docker.
pub fn check_removable(network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    if network.is_built_in() {
        return Err(Error::config(format!("network {name} cannot be removed: it exists on every host"))
            .with_details("it is a built-in network"));
    }
    let Some(engine) = network.metadata.origin.engine() else { return Ok(()) };
    Err(Error::config(format!("network {name} belongs to {engine}"))
        .with_details(format!("remove it with `{} network rm {name}`", engine.to_lowercase())))
}

/// Checks that no file has the network `argument`, a name or id that matches none of the `listed` networks.
///
/// # Errors
/// If an invalid file or a file of nerdctl has the network, or if a file cannot be read.
pub fn check_has_no_file(runtime: &Runtime, listed: &[NetworkConfig], argument: &str) -> Result<(), Error> {
    let error = Error::config(format!("network {argument} cannot be removed"));
    if let Some(advice) = store::invalid_file_advice(runtime, argument) {
        return Err(error.with_details(advice));
    }
    let unlisted = Unlisted::read(runtime, listed)?;
    let Some(file) = unlisted.find_file(argument) else { return Ok(()) };
    Err(error.with_details(format!("cnm does not use its file {}; remove it with its own runtime", file.display())))
}

/// Removes an overlay for which cnm finds no configuration file on this host. Releases this host's host subnets in the
/// overlay, and reports the removal to the cluster.
///
/// # Errors
/// If a container on this host is connected to the overlay. This is possible if the overlay does have a configuration
/// file, but in a directory that cnm does not read.
pub fn remove_without_file(runtime: &Runtime, name: &str) -> Result<OverlayRemoval, Error> {
    refuse_connected(name)?;
    Ok(definitions::forget(runtime, name))
}

/// Fails if the kernel has the link of a container in the network `name`, which has no file to disconnect it with.
fn refuse_connected(name: &str) -> Result<(), Error> {
    match lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(name))?.first() {
        Some(AttachmentId { container, .. }) => {
            Err(Error::config(format!("network {name} is used by {container}"))
                .with_details("stop that container first"))
        }
        None => Ok(()),
    }
}

/// Removes a network: its configuration file, links, firewall rules and address reservations. The returned report lists
/// the attachments that were removed with the network. The caller must hold the configuration lock
/// ([`Runtime::lock_configurations`]).
///
/// Docker, podman and `cnm` can share an overlay, each with its own configuration file. The overlay's links, rules and
/// reservations then stay until the last of these files is removed from this host.
///
/// # Errors
/// With [`IfInUse::Refuse`], if a container is connected.
pub fn remove_network(runtime: &Runtime, network: &NetworkConfig, if_in_use: IfInUse) -> Result<Report, Error> {
    let name = &network.name;
    // The lock keeps `cnm connect` from connecting a container during the removal.
    let _lock = lock_network(name, LockMode::Exclusive)?;
    if !network.file.try_exists().map_err(|error| Error::io("read", &network.file, error))? {
        // Another command has removed the network since it was read.
        return Ok(Report::new(name));
    }
    if let Some(engine) = multi_engine::other_engine(runtime, network)? {
        disconnect_cnm_containers(runtime, network, if_in_use)?;
        runtime.note(format!("{name} stays on this host, because {engine} still uses this network"));
        return delete_file(network).map(|()| Report::new(name));
    }
    match ingress::remove_stale_sandbox(runtime, network) {
        Err(error) if if_in_use == IfInUse::Force => warn_of_stale_state(runtime, &error),
        removed => removed?,
    }
    if if_in_use == IfInUse::Refuse {
        check_unused(runtime, network)?;
    }

    let options = PruneOptions { all: if_in_use == IfInUse::Force, ..PruneOptions::default() };
    let pruned = match Pruner::new(runtime, &options, name)?.prune_network(network) {
        // Go on if the configuration is invalid: ADD would refuse it too, so it cannot be used to connect containers.
        Err(error) if if_in_use == IfInUse::Force || is_invalid_configuration(&error) => {
            warn_of_stale_state(runtime, &error);
            Report::new(name)
        }
        pruned => pruned?,
    };

    // Another runtime may have started a container since the first check.
    let add_lock = add::block(Adds::ToNetwork(name))?;
    if if_in_use == IfInUse::Refuse {
        check_unused(runtime, network)?;
    }
    let data_dir = network.ipam().and_then(|ipam| ipam.data_dir());
    host_local::delete_network(data_dir, name)?;
    if has_pod_routes(network) {
        pod_network::delete_routes()?;
    }
    delete_file(network)?;
    drop(add_lock);

    // Delete the network's remaining links, such as its bridge.
    //
    // If this process is killed here, the user can finish the removal even without the configuration file. `cnm prune`
    // deletes the links. For an overlay, a second `cnm network rm` releases this host's address ranges.
    let still_connected = Pruner::new(runtime, &options, name)?.prune_without_configuration(name)?.kept;
    netfilter::refusals::delete(Some(name));
    if definitions::is_agent_overlay(network) {
        definitions::forget(runtime, name);
        // The user may already have created a new overlay with the same name. This can happen with podman, because
        // cnm's cleanup runs with a delay after `podman network rm`. `forget` identifies overlays only by name, so it
        // has just withdrawn the new overlay from the cluster. Advertise the new overlay again.
        let current_networks = store::read_networks(runtime)?.networks;
        current_networks.iter().filter(|other| other.name == *name).for_each(definitions::define);
    }
    if let Some(saved) = still_connected.first() {
        let container = container::describe(saved);
        return Err(Error::config(format!(
            "{container} was connected to network {name} while the network was being removed"
        ))
        .with_details(format!("run `cnm disconnect {name} CONTAINER`, then `cnm prune`")));
    }
    if name == pod_routes::NETWORK {
        pod_network::delete_unused_tables(runtime)?;
    }
    Ok(pruned)
}

/// Deletes what `allowTo` has refused in an earlier network called `name`, unless a network still has that name.
pub fn delete_refusals_of_predecessor(runtime: &Runtime, name: &str) {
    if store::read_networks(runtime).is_ok_and(|stored| stored.networks.iter().all(|network| network.name != name)) {
        netfilter::refusals::delete(Some(name));
    }
}

fn warn_of_stale_state(runtime: &Runtime, error: &Error) {
    runtime.warn(format!("{error}; the network is removed anyway, but its links or rules may remain"));
}

/// Disconnects the containers that use cnm's own configuration file of a shared overlay.
///
/// `cnm network rm` deletes only the file from `cnm network create`, and leaves the links for Docker or podman. The
/// containers that use this file must not stay connected: when Docker or podman later removes the overlay, the cleanup
/// would take them for stale state.
///
/// Does nothing if `network` was not created by `cnm network create`, for example if it is Docker's configuration.
fn disconnect_cnm_containers(runtime: &Runtime, network: &NetworkConfig, if_in_use: IfInUse) -> Result<(), Error> {
    if network.metadata.origin != Origin::Cnm {
        return Ok(());
    }
    let mut saved_results = Vec::new();
    for saved in runtime.saved_results_of(&network.name)? {
        if network_of(runtime, &saved)?.metadata.origin == Origin::Cnm {
            saved_results.push(saved);
        }
    }
    if if_in_use == IfInUse::Refuse {
        refuse_running(&network.name, &saved_results)?;
    }
    let locator = Locator::default();
    saved_results.iter().try_for_each(|saved| detach(runtime, &locator.resolve(saved)))
}

fn delete_file(NetworkConfig { file, .. }: &NetworkConfig) -> Result<(), Error> {
    system::file::remove(file).map_err(|error| Error::io("delete", file, error))
}

fn check_unused(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    let saved_results = runtime.saved_results_of(name)?;
    refuse_running(name, &saved_results)?;

    // Some runtimes do not save the CNI result, so `saved_results` can miss a connected container. Look for the links
    // of such containers in the kernel.
    let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(name))?;
    let container_hint = match connected.first() {
        Some(AttachmentId { container, ifname, .. }) => Some(format!("the container is {container} ({ifname})")),
        None => unknown::find_veth(runtime, network, &saved_results)?
            .map(|veth| format!("the container's veth on the host is {veth}")),
    };
    if let Some(container_hint) = container_hint {
        let msg = format!(
            "network {name} is used by a container that is not in /var/lib/cni/results, where runtimes record \
             their connections"
        );
        return Err(Error::config(msg)
            .with_details(format!("{container_hint}; stop the container, or use `cnm network rm --force {name}`")));
    }
    Ok(())
}

/// Fails if a container still uses one of these attachments to the network `name`.
fn refuse_running(name: &str, saved_results: &[SavedResult]) -> Result<(), Error> {
    let locator = Locator::default();
    let connected = saved_results.iter().filter(|saved| locator.locate(saved).is_in_use);
    let connected: BTreeSet<String> = connected.map(container::describe).collect();
    if connected.is_empty() {
        return Ok(());
    }
    Err(Error::config(format!("network {name} is used by {}", Vec::from_iter(connected).join(", "))).with_details(
        format!("disconnect them with `cnm disconnect {name} CONTAINER`, or use `cnm network rm --force {name}`"),
    ))
}
