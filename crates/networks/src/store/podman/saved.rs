//! Reads the JSON files in which podman saves its networks, and converts them to CNI configurations. `cnm` can then
//! show these networks, and connect any sandbox (network namespace) to them, not only podman's containers.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cni::{Code, Error};
use ipnet::IpNet;
use libcni::configuration::{Directory, NetworkConfig};
use libcni::runtime::is_rootless_podman;
use serde::Deserialize;
use serde_json::Value;

use super::directories::networks_directories;
use super::network::{PodmanNetwork, configuration, find_driver};

/// Adds podman's networks to `directory`, which holds the networks that were read from the CNI configuration directory
/// `config_dir`. Only networks that use one of cnm's drivers are added.
pub(crate) fn add_networks(directory: &mut Directory, config_dir: &Path) {
    if is_rootless_podman() {
        // Do not warn that root's configuration directory is unreadable: rootless podman does not use root's networks.
        directory.invalid_files.retain(|(file, _)| file != config_dir);
    }
    for (file, saved) in read_all() {
        match saved.and_then(|saved| translate(&saved, &file, config_dir)) {
            Ok(network) => directory.networks.extend(network),
            Err(error) => directory.invalid_files.push((file, error.to_string())),
        }
    }
}

/// Returns the name and the subnets of each podman network, whatever its driver is.
pub(crate) fn subnets_by_network() -> Vec<(String, Vec<IpNet>)> {
    let mut networks = Vec::new();
    for (_, network) in read_all() {
        // podman ignores invalid files, too.
        let Ok(network) = network else { continue };
        let name = network["name"].as_str().unwrap_or_default().to_owned();
        let entries = network["subnets"].as_array().into_iter().flatten();
        let subnets = entries.filter_map(|entry| entry["subnet"].as_str()?.parse().ok()).collect();
        networks.push((name, subnets));
    }
    networks
}

/// Reads all podman networks with their paths. Returns untyped JSON, because networks of other drivers may have unknown
/// fields.
fn read_all() -> Vec<(PathBuf, Result<Value, Error>)> {
    let files = networks_directories().into_iter().flat_map(|directory| files(&directory));
    files.map(|file| (file.clone(), read(&file))).collect()
}

/// Returns the size and modification time of podman's network directories and files. A caller compares two results to
/// detect changes.
///
/// The directories' times reveal that a network was created or removed, even a network that existed only between two
/// calls. The files' sizes and times reveal that podman has written to a file after creating it.
pub(crate) fn file_versions() -> Vec<(u64, Option<SystemTime>)> {
    let mut paths = networks_directories();
    paths.extend(networks_directories().iter().flat_map(|directory| files(directory)));
    paths.iter().filter_map(|path| path.metadata().ok()).map(|file| (file.len(), file.modified().ok())).collect()
}

/// Returns the sorted paths of the `.json` files in a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    files
}

fn read(file: &Path) -> Result<Value, Error> {
    let text = fs::read(file).map_err(|error| Error::new(Code::Io, error.to_string()))?;
    serde_json::from_slice(&text).map_err(invalid)
}

fn invalid(error: serde_json::Error) -> Error {
    Error::config(error.to_string())
}

/// Converts a podman network to a CNI configuration. Returns `None` if the network does not use one of cnm's drivers.
fn translate(saved: &Value, file: &Path, config_dir: &Path) -> Result<Option<NetworkConfig>, Error> {
    let Some(driver) = saved["driver"].as_str().and_then(find_driver) else { return Ok(None) };
    let conflist = configuration(driver, &PodmanNetwork::deserialize(saved).map_err(invalid)?)?;
    let network = conflist.to_network(config_dir)?;
    Ok(Some(NetworkConfig { file: file.to_owned(), ..network }))
}
