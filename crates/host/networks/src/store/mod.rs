//! Finds networks where they are stored: in CNI configuration files, in podman's directory, and in the files of cnm's
//! driver for Docker.
//!
//! Many functions in this module take a parameter `argument`: the command-line argument with which the user has
//! selected a network. It is the network's name, its id, or a prefix of its id.

pub mod attachments;
pub mod conflist;
pub mod docker;
pub mod holders;
pub mod invalid_file;
pub mod podman;
pub mod results;
pub mod snapshot;
pub mod stop_signals;
mod stored;
pub mod subnets;
pub(crate) mod unlisted;

use std::fs;

use cni_protocol::{Code, Error};
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::{
    Directory, NetworkConfig, RESERVED_NETWORK_NAME, find_network, read_candidates, read_directory,
};
use cni_runtime::id::{SHORT_ID_LENGTH, is_prefix_of, network_id};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use linux::named_netns;
use model::PluginRules;
use model::keys::misspelling::most_similar;
use netfilter::records::Record;
use system::message::quote;
use system::process::is_root;

use self::invalid_file::guess_network_names;

const LIST_ADVICE: &str = "`cnm network ls` lists all networks";

/// Returns all networks, and warns of each file that cannot be used.
pub fn networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let stored = read_networks(runtime)?;
    runtime.warn_of_invalid_files(&stored.invalid_files);
    Ok(stored.networks)
}

/// Reads the networks in `NETCONFPATH`, and the networks that podman 5 and Docker created with cnm's drivers. Unlike
/// [`networks()`], it does not warn of invalid files, but lists them in the result.
///
/// # Errors
/// If a read fails, so that no caller takes a network for removed.
pub fn read_networks(runtime: &Runtime) -> Result<Directory, Error> {
    Ok(read_with_hidden(runtime)?.0)
}

/// Like [`read_networks`], but also returns the podman and Docker networks that are hidden by another network of the
/// same name.
fn read_with_hidden(runtime: &Runtime) -> Result<(Directory, Vec<NetworkConfig>), Error> {
    let mut stored = read_directory(&runtime.config_dir)?;
    // The built-in `bridge` needs `portmap` only to publish ports.
    if let Some(bridge) = stored.networks.iter_mut().find(|network| network.name == "bridge" && network.is_built_in())
        && !runtime.has_plugin("portmap")
        && runtime.has_plugin("bridge")
    {
        bridge.remove_plugin(PluginKind::Portmap)?;
    }
    let cni_network_count = stored.networks.len();
    podman::add_networks(&mut stored, &runtime.config_dir)?;
    docker::add_networks(&mut stored, &runtime.config_dir)?;

    let mut hidden = Vec::new();
    for network in stored.networks.split_off(cni_network_count) {
        let is_hidden = stored.networks.iter().any(|other| other.name == network.name);
        if is_hidden { hidden.push(network) } else { stored.networks.push(network) }
    }
    Ok((stored, hidden))
}

/// Reads podman's or Docker's file for a network that was saved at a container's ADD. If both have the overlay,
/// podman's counts, as in [`read_networks`].
pub fn read_engine_network(runtime: &Runtime, saved: &NetworkConfig) -> Result<Option<NetworkConfig>, Error> {
    let id = &saved.metadata.id;
    let of_podman = || podman::read_network(&saved.name, &runtime.config_dir);
    match saved.metadata.origin {
        Origin::Podman => Ok(of_podman()?.filter(|network| network.metadata.id == *id)),
        Origin::Docker => match of_podman() {
            Ok(Some(network)) if network.overlay().is_some() && network.is_same_network(saved) => Ok(Some(network)),
            Err(error) if error.code == Code::Io => Err(error),
            _ => {
                let network = docker::read_network(&docker::path(id))?;
                network.map(|network| network.to_cni(&runtime.config_dir)).transpose()
            }
        },
        Origin::Cnm | Origin::Other => Ok(None),
    }
}

/// Finds a network in `NETCONFPATH` by its name, without parsing the other networks' files. After `None`, the caller
/// must search all networks.
pub(crate) fn network_in_file(runtime: &Runtime, name: &str) -> Option<NetworkConfig> {
    let Directory { networks, invalid_files } = read_candidates(&runtime.config_dir, name).ok()?;
    networks.into_iter().find(|network| network.name == name && invalid_files.is_empty())
}

/// Fails if another definition of `network` would be used in place of an invalid file, or of a file that restricts
/// its containers.
pub fn refuse_ignored_file(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    for (file, reason) in read_candidates(&runtime.config_dir, name)?.invalid_files {
        if !guess_network_names(&file).contains(name) {
            continue;
        }
        let bytes = fs::read(&file).unwrap_or_default();
        let may_restrict = match NetworkConfig::from_saved(&bytes, &runtime.config_dir) {
            Ok(ignored) if !network.is_built_in() => ignored.has_allow_lists() || ignored.driver_conf().is_internal(),
            _ => true,
        };
        if may_restrict {
            return Err(Error::config(format!("network {name}: its file {} cannot be used: {reason}", file.display()))
                .with_details("correct the error, or delete that file"));
        }
    }
    Ok(())
}

/// Returns the network with this name or id.
///
/// # Errors
/// `Code::InvalidConfig` if there is no such network. The error names the likely cause, such as a typo or an invalid
/// file.
pub fn network(runtime: &Runtime, argument: &str) -> Result<NetworkConfig, Error> {
    network_or_advice(runtime, argument, LIST_ADVICE)
}

/// Returns the network with this name or id. Searches `known` first, so that a command with many arguments does not
/// reread all configuration files.
pub fn network_among(runtime: &Runtime, known: &[NetworkConfig], argument: &str) -> Result<NetworkConfig, Error> {
    find(runtime, known, argument).map_or_else(|| network(runtime, argument), |network| Ok(network.clone()))
}

/// Returns the network with this name or id. If there is none, the error may suggest `cnm network create`.
///
/// Use [`network`] where that advice makes no sense, as when removing a network.
pub fn network_or_suggest_create(runtime: &Runtime, argument: &str) -> Result<NetworkConfig, Error> {
    // Do not suggest a name that `cnm network create` would refuse.
    if argument == RESERVED_NETWORK_NAME || cni_protocol::validate_network_name(argument).is_err() {
        return network(runtime, argument);
    }
    network_or_advice(
        runtime,
        argument,
        &format!("{LIST_ADVICE}; if you want a new one, `cnm network create {}` creates it", quote(argument)),
    )
}

fn network_or_advice(runtime: &Runtime, argument: &str, advice: &str) -> Result<NetworkConfig, Error> {
    let networks = networks(runtime)?;
    if let Some(network) = find(runtime, &networks, argument) {
        return Ok(network.clone());
    }

    let names: Vec<&str> = networks.iter().map(|network| network.name.as_str()).collect();
    let msg = format!("there is no network {argument} in {}", runtime.config_dir.display());
    let details = if let Some(details) = invalid_file_advice(runtime, argument) {
        details
    } else if runtime.cache.has_attachment_to(argument) {
        "containers still use this network; if its file is in another directory, set NETCONFPATH to that directory"
            .to_owned()
    } else if let Some(engine) = engine_client::storage::engine_command(argument) {
        format!("{argument} is a {engine} container, but this argument must be a network; {LIST_ADVICE}")
    } else if !argument.contains('/') && named_netns::is_namespace(&named_netns::path(argument)) {
        format!("{argument} is a sandbox, but this argument must be a network; {LIST_ADVICE}")
    } else if let Some(similar) = most_similar(argument, &names) {
        format!("did you mean {similar}? {LIST_ADVICE}")
    } else {
        advice.to_owned()
    };
    Err(Error::config(msg).with_details(details))
}

/// Returns the reason and the remedy if the network with this name or id is missing because its file is invalid.
pub fn invalid_file_advice(runtime: &Runtime, argument: &str) -> Option<String> {
    let invalid_files = read_networks(runtime).unwrap_or_default().invalid_files;
    let (file, reason) = invalid_files.iter().find(|(file, _)| {
        guess_network_names(file).iter().any(|name| name == argument || is_prefix_of(argument, &network_id(name)))
    })?;
    Some(format!("its file {0} cannot be used: {reason}; correct the error, or delete {0}", file.display()))
}

/// Resolves a network's name or id to its name. If no network matches, returns `argument` unchanged, because it may be
/// the name of a network whose file was deleted.
pub(crate) fn network_name(runtime: &Runtime, argument: &str) -> String {
    if network_in_file(runtime, argument).is_some() {
        return argument.to_owned();
    }
    let networks = read_networks(runtime).unwrap_or_default().networks;
    find(runtime, &networks, argument).map_or_else(|| argument.to_owned(), |network| network.name.clone())
}

/// Resolves a network's name or id to its name. Fails unless the network exists or still has containers.
pub fn used_network_name(runtime: &Runtime, argument: &str, saved_results: &[SavedResult]) -> Result<String, Error> {
    let name = network_name(runtime, argument);
    if attached_to(saved_results, &name).next().is_some() {
        return Ok(name);
    }
    network(runtime, argument).map(|network| network.name).or_else(|error| {
        let has_records = Record::read_all(PluginRules::Driver)?.iter().any(|record| record.attachment.network == name);
        if has_records { Ok(name) } else { Err(error) }
    })
}

/// Returns the error for creating a network with the same name as the existing `network`.
pub fn name_in_use(network: &NetworkConfig) -> Error {
    let NetworkConfig { name, file, .. } = network;
    let details = if network.is_built_in() {
        "it exists on every host; choose another name".to_owned()
    } else if network.metadata.origin == Origin::Docker {
        format!("it belongs to Docker: use it as it is, or remove it with `docker network rm {name}`")
    } else if network.metadata.origin == Origin::Podman {
        format!("it belongs to podman: choose another name, or remove it with `podman network rm {name}`")
    } else {
        format!("choose another name, or remove it with `cnm network rm {name}`; its file is {}", file.display())
    };
    Error::config(format!("network {name} exists already")).with_details(details)
}

/// Finds a network by its name or by a prefix of its id.
///
/// An argument that is shorter than `SHORT_ID_LENGTH` can be ambiguous. For example, `cafe` can be both the start of
/// one network's id, and the name of another network whose file was deleted. If containers are still connected to a
/// network `cafe`, the user means that network, so this function returns `None` instead of the match by id.
fn find<'a>(runtime: &Runtime, networks: &'a [NetworkConfig], argument: &str) -> Option<&'a NetworkConfig> {
    let network = find_network(networks, argument)?;
    if network.name == argument || argument.len() >= SHORT_ID_LENGTH {
        return Some(network);
    }
    match runtime.cache.read() {
        Ok(content) => attached_to(&content.saved_results, argument).next().is_none().then_some(network),
        // Other users may not read the saved results, but cannot change a network either.
        Err(_) if !is_root() => Some(network),
        Err(error) => {
            runtime.warn(format!("{argument} is not taken as the id of network {}: {error}", network.name));
            None
        }
    }
}

/// Returns a network with two plugins: first `loopback`, then `plugin`. Nomad's networks also begin with `loopback`.
#[cfg(test)]
pub(crate) fn network_after_loopback(plugin: &str) -> NetworkConfig {
    let list = format!(r#"{{"name": "web", "plugins": [{{"type": "loopback"}}, {plugin}]}}"#);
    NetworkConfig::from_saved(list.as_bytes(), "/nonexistent".as_ref()).unwrap()
}
