//! `cnm network rm`: removes networks.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use agent_protocol::SharedNetwork;
use cni::{Code, Error};
use linux::Linux;
use model::{LockMode, OVERLAY_AGENT_FOLDER, Owner};
use serde_json::json;

use crate::arguments::{PruneArguments, RemoveArguments};
use crate::cache::{Attachment, NetnsState, attached_to};
use crate::commands::cleaning::{Pruner, Report};
use crate::commands::status::is_invalid_configuration;
use crate::configuration::Network;
use crate::new_network::cluster;
use crate::output::Output;
use crate::runtime::{Runtime, lock_network};
use crate::sandbox::short_name;
use crate::{container, docker_engine};

/// `cnm network rm NETWORK…`: removes networks and prints their names, like Docker. After a failure it continues with the next network.
pub(crate) fn remove(runtime: &Runtime, arguments: &RemoveArguments) -> Output {
    let lock = runtime.lock_configurations();
    let (mut removed, mut errors) = (Vec::new(), Vec::new());
    for argument in &arguments.networks {
        let network = match runtime.network(argument) {
            // Like Docker: with --force, a missing network is no error.
            Err(error) if arguments.force && error.code == Code::InvalidConfig => continue,
            network => network,
        };
        let remove = |network: Network| {
            // Docker has removed it while the driver did not answer.
            if network.metadata().created_by_docker && lock.is_ok() && docker_engine::is_forgotten(&network) {
                return docker_engine::remove_forgotten(runtime, &network);
            }
            check_removable(&network)?;
            lock.as_ref().map_err(Clone::clone)?;
            remove_network(runtime, &network, arguments.force).map(drop)
        };
        match network.and_then(remove) {
            Ok(()) => removed.push(argument),
            Err(error) => errors.push(error),
        }
    }
    let text = removed.iter().map(|name| format!("{name}\n")).collect();
    Output { text, json: json!(removed), errors }
}

/// Checks that a network is neither built in nor one of podman or Docker.
fn check_removable(network: &Network) -> Result<(), Error> {
    let name = &network.name;
    if network.is_built_in() {
        return Err(Error::config(format!("network {name} cannot be removed: it exists on every host")));
    }
    if network.metadata().created_by_podman {
        return Err(Error::config(format!("network {name} belongs to podman"))
            .with_details(format!("remove it with `podman network rm {name}`")));
    }
    if network.metadata().created_by_docker {
        return Err(Error::config(format!("network {name} belongs to Docker"))
            .with_details(format!("remove it with `docker network rm {name}`")));
    }
    Ok(())
}

/// Removes a network that no container uses.
///
/// # Errors
/// If a container is connected.
pub(crate) fn remove_unused_network(runtime: &Runtime, network: &Network) -> Result<(), Error> {
    remove_network(runtime, network, false).map(drop)
}

/// Removes a network: its file, its links and its saved addresses. `force` disconnects its containers first. Returns what belonged to
/// deleted containers.
///
/// # Errors
/// If a container is connected and `force` is not set.
pub(super) fn remove_network(runtime: &Runtime, network: &Network, force: bool) -> Result<Report, Error> {
    let name = &network.name;
    // `cnm connect` must not connect a container now.
    let _lock = lock_network(name, LockMode::Exclusive)?;
    if !network.file.exists() {
        // Another command has removed the network since it was read.
        return Ok(Report::new(name));
    }
    if !force {
        check_unused(runtime, network)?;
    }
    let arguments = PruneArguments { all: force, ..PruneArguments::default() };
    // `disableGC` protects the containers of a network from GC, but here there are none, or they are to be disconnected.
    let pruned = Pruner::new(runtime, &arguments)?.prune_network(&Network { disable_gc: false, ..network.clone() });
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
    match fs::remove_file(&network.file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Error::new(Code::Io, format!("cannot delete {}: {error}", network.file.display())));
        }
        _ => {}
    }
    if let Some(SharedNetwork { vni, .. }) = cluster::definition(network) {
        // `overlay-agent` notices it, and releases this host's part of the subnet. Ignore errors: the file exists only with an agent.
        let _ = fs::remove_file(Path::new(OVERLAY_AGENT_FOLDER).join(format!("{vni}.json")));
    }
    // If `cnm` is killed here, `cnm prune` deletes the links.
    let report = Pruner::new(runtime, &arguments)?.prune_without_configuration(name)?;
    if let Some(attachment) = report.kept.first() {
        let container = container_text(attachment);
        return Err(Error::config(format!("{container} was connected to network {name} while it was removed"))
            .with_details(format!("disconnect it with `cnm disconnect {name} SANDBOX`, then run `cnm prune`")));
    }
    Ok(pruned)
}

/// Checks that no container is connected to a network.
fn check_unused(runtime: &Runtime, network: &Network) -> Result<(), Error> {
    let name = &network.name;
    let attachments = runtime.attachments()?;
    let connected =
        attached_to(&attachments, name).filter(|attachment| attachment.netns_state() != NetnsState::Deleted);
    let connected: BTreeSet<String> = connected.map(container_text).collect();
    if !connected.is_empty() {
        return Err(Error::config(format!(
            "network {name} is used by {}",
            connected.into_iter().collect::<Vec<_>>().join(", ")
        ))
        .with_details(format!(
            "disconnect them with `cnm disconnect {name} SANDBOX`, or use `cnm network rm --force {name}`"
        )));
    }
    let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?)?;
    if let Some(Owner { container, ifname, .. }) = connected.iter().find(|endpoint| endpoint.network == *name) {
        let msg = format!("network {name} is used by a container that is not in /var/lib/cni/results");
        return Err(Error::config(msg)
            .with_details(format!("it is {container} ({ifname}); stop it, or use `cnm network rm --force {name}`")));
    }
    Ok(())
}

/// The name or id of an attachment's container, and the interface.
pub(super) fn container_text(attachment: &Attachment) -> String {
    let path = short_name(&attachment.netns);
    let name = container::name(attachment).unwrap_or(if path.contains('/') { &attachment.container_id } else { path });
    format!("{name} ({})", attachment.ifname)
}
