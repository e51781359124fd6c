//! Removes networks.

pub mod prune;
pub mod uninstall;
mod unknown;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use agent_protocol::SharedNetwork;
use cni::{Code, Error};
use libcni::configuration::NetworkConfig;
use libcni::container;
use libcni::endpoint::Locator;
use libcni::metadata::Origin;
use libcni::runtime::{Runtime, lock_network};
use linux::Linux;
use model::{LockMode, OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK, Owner};
use system::progress;

use crate::cluster::definitions;
use crate::ingress;
use crate::readiness::is_invalid_configuration;
use crate::remove::prune::{PruneOptions, Pruner, Report};

/// Removes the networks that [`prune::unused_networks`] has found. Continues after a failure.
///
/// # Errors
/// If another command holds the lock of the configurations for too long.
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
            remove_network(runtime, network, false)?
        };
        Ok(Report { is_network_removed: true, ..report })
    };
    Ok(progress::count("unused network", networks).map(remove).collect())
}

/// Checks that a network is neither built in nor one of podman or Docker.
pub fn check_removable(network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    if network.is_built_in() {
        return Err(Error::config(format!("network {name} cannot be removed: it exists on every host")));
    }
    let (engine, command) = match network.metadata.origin {
        Origin::Podman => ("podman", "podman"),
        Origin::Docker => ("Docker", "docker"),
        Origin::Cnm | Origin::Other => return Ok(()),
    };
    Err(Error::config(format!("network {name} belongs to {engine}"))
        .with_details(format!("remove it with `{command} network rm {name}`")))
}

/// Removes a network: its file, its links and its saved addresses. `force` disconnects its containers first. The caller
/// has the lock of the configurations. Returns what belonged to deleted containers.
///
/// # Errors
/// If a container is connected and `force` is not set.
pub fn remove_network(runtime: &Runtime, network: &NetworkConfig, force: bool) -> Result<Report, Error> {
    let name = &network.name;
    // `cnm connect` must not connect a container now.
    let _lock = lock_network(name, LockMode::Exclusive)?;
    if !network.file.exists() {
        // Another command has removed the network since it was read.
        return Ok(Report::new(name));
    }
    ingress::remove_stale_sandbox(runtime, network)?;
    if !force {
        check_unused(runtime, network)?;
    }

    let options = PruneOptions { all: force, ..PruneOptions::default() };
    // `disableGC` protects the containers of a network from GC, but here there are none, or they are to be
    // disconnected.
    let pruned =
        Pruner::new(runtime, &options, name)?.prune_network(&NetworkConfig { disable_gc: false, ..network.clone() });
    let pruned = match pruned {
        // No container can be connected to a network whose configuration is invalid.
        Err(error) if force || is_invalid_configuration(&error) => {
            eprintln!("warning: {error}");
            Report::new(name)
        }
        pruned => pruned?,
    };

    let data_dir = network.ipam().and_then(|ipam| ipam.text("dataDir").ok().flatten());
    host_local::delete_network(data_dir, name)?;
    system::file::remove(&network.file)
        .map_err(|error| Error::new(Code::Io, format!("cannot delete {}: {error}", network.file.display())))?;
    if let Some(SharedNetwork { vni, .. }) = definitions::definition(network) {
        // `overlay-agent` notices it, and releases this host's subnet. Ignore errors: the file exists only with an
        // agent.
        for directory in [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY] {
            let _ = fs::remove_file(Path::new(directory).join(format!("{vni}.json")));
        }
    }

    // If `cnm` is killed here, `cnm prune` deletes the links.
    let report = Pruner::new(runtime, &options, name)?.prune_without_configuration(name)?;
    if let Some(attachment) = report.kept.first() {
        let container = container::describe(attachment);
        return Err(Error::config(format!("{container} was connected to network {name} while it was removed"))
            .with_details(format!("disconnect it with `cnm disconnect {name} SANDBOX`, then run `cnm prune`")));
    }
    Ok(pruned)
}

/// Checks that no container is connected to a network.
fn check_unused(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    let attachments = runtime.attachments_to(name)?;
    let locator = Locator::default();
    let connected = attachments.iter().filter(|attachment| locator.locate(attachment).is_in_use);
    let connected: BTreeSet<String> = connected.map(container::describe).collect();
    if !connected.is_empty() {
        return Err(Error::config(format!(
            "network {name} is used by {}",
            connected.into_iter().collect::<Vec<_>>().join(", ")
        ))
        .with_details(format!(
            "disconnect them with `cnm disconnect {name} SANDBOX`, or use `cnm network rm --force {name}`"
        )));
    }

    let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(name))?;
    let container = match connected.first() {
        Some(Owner { container, ifname, .. }) => Some(format!("is {container} ({ifname})")),
        None => unknown::find_veth(runtime, network, &attachments)?.map(|veth| format!("has the link {veth}")),
    };
    if let Some(container) = container {
        let msg = format!("network {name} is used by a container that is not in /var/lib/cni/results");
        return Err(
            Error::config(msg).with_details(format!("it {container}; stop it, or use `cnm network rm --force {name}`"))
        );
    }
    Ok(())
}
