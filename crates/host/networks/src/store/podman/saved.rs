//! Reads the JSON files in which podman saves its networks, and converts them to CNI configurations. `cnm` can then
//! show these networks, and connect any sandbox to them, not only podman's containers.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cni_protocol::{Code, Error};
use cni_runtime::configuration::{Directory, NetworkConfig};
use cni_runtime::runtime::is_rootless_podman;
use engine_client::files::{list_json_files, read_error};
use engine_client::podman::internals::{ROOTFUL_DIRECTORY, networks_directories, own_directory};
use ipnet::IpNet;
use model::ALLOW_LIST_KEYS;
use serde::Deserialize;
use serde_json::Value;

use super::network::{PodmanNetwork, configuration, find_driver};

/// Adds podman's networks to `directory`. Only networks that use one of cnm's drivers are added.
pub(crate) fn add_networks(directory: &mut Directory, config_dir: &Path) -> Result<(), Error> {
    if is_rootless_podman() {
        // Do not warn that root's configuration directory is unreadable: rootless podman does not use root's networks.
        directory.invalid_files.retain(|(file, _)| file != config_dir);
    }
    for (file, saved) in read_all() {
        match saved.and_then(|saved| translate(&saved, &file, config_dir)) {
            Ok(network) => directory.networks.extend(network),
            Err(error) if error.code == Code::Io => return Err(error),
            Err(error) => directory.invalid_files.push((file, error.to_string())),
        }
    }
    Ok(())
}

/// Reads podman's network with this name. Returns `None` if podman has no such network with one of cnm's drivers.
///
/// # Errors
/// If the network's file is invalid, or cannot be read.
pub(crate) fn read_network(name: &str, config_dir: &Path) -> Result<Option<NetworkConfig>, Error> {
    for directory in networks_directories()? {
        let file = directory.join(format!("{name}.json"));
        if let Some(saved) = read(&file)? {
            return translate(&saved, &file, config_dir).map_err(|error| error.context(file.display()));
        }
    }
    Ok(None)
}

/// Returns the name and the subnets of each podman network, whatever its driver is.
pub(crate) fn subnets_by_network() -> Vec<(String, Vec<IpNet>)> {
    read_valid()
        .map(|network| (network["name"].as_str().unwrap_or_default().to_owned(), subnets_of(&network)))
        .collect()
}

/// Returns the subnets of the networks with podman's own driver `bridge`.
pub(crate) fn own_bridge_subnets() -> Vec<IpNet> {
    let bridges =
        read_valid().filter(|network| network["driver"] == "bridge" && network["options"]["mode"] != "unmanaged");
    bridges.flat_map(|network| subnets_of(&network)).collect()
}

/// Whether an address belongs to a network with `mode=unmanaged`, for which netavark creates no rules.
pub fn is_in_unmanaged_network(address: IpAddr) -> bool {
    let unmanaged = read_valid().filter(|network| network["options"]["mode"] == "unmanaged");
    unmanaged.flat_map(|network| subnets_of(&network)).any(|subnet| subnet.contains(&address))
}

fn subnets_of(network: &Value) -> Vec<IpNet> {
    let entries = network["subnets"].as_array().into_iter().flatten();
    entries.filter_map(|entry| entry["subnet"].as_str()?.parse().ok()).collect()
}

/// Returns a warning for each podman network that has an allow-list as a label, but none of cnm's drivers.
pub fn find_ignored_allow_lists() -> Vec<(String, Error)> {
    let mut warnings = Vec::new();
    for network in read_valid() {
        let driver = network["driver"].as_str().unwrap_or_default();
        let label = ALLOW_LIST_KEYS
            .map(|key| format!("cnm.{key}"))
            .into_iter()
            .find(|label| network["labels"][label].is_string());
        if let Some(label) = label
            && find_driver(driver).is_none()
        {
            let error = Error::config(format!("the label {label} has no effect with podman's driver {driver}"));
            let name = network["name"].as_str().unwrap_or_default();
            warnings.push((name.to_owned(), error.with_details("create the network again with the driver cnm-bridge")));
        }
    }
    warnings
}

/// Reads the valid podman networks. podman ignores invalid files, too, and [`add_networks`] reports them.
fn read_valid() -> impl Iterator<Item = Value> {
    read_all().into_iter().filter_map(|(_, network)| network.ok())
}

/// Reads all podman networks with their paths. Returns untyped JSON, because networks of other drivers may have unknown
/// fields. A directory that cannot be read is listed with its error.
fn read_all() -> Vec<(PathBuf, Result<Value, Error>)> {
    let directories = match networks_directories() {
        Ok(directories) => directories,
        Err(error) => return vec![(PathBuf::new(), Err(error))],
    };
    let mut networks = Vec::new();
    for directory in directories {
        match list_json_files(&directory) {
            Ok(files) => {
                networks
                    .extend(files.into_iter().filter_map(|file| read(&file).transpose().map(|saved| (file, saved))));
            }
            Err(error) => networks.push((directory.clone(), Err(read_error(&directory, &error)))),
        }
    }
    networks
}

/// Returns the size and modification time of podman's network directories and files. A caller compares two results to
/// detect changes.
///
/// The directories' times reveal that a network was created or removed, even a network that existed only between two
/// calls. The files' sizes and times reveal that podman has written to a file after creating it.
pub fn file_versions() -> Vec<(u64, Option<SystemTime>)> {
    let directories = networks_directories().unwrap_or_default();
    let mut paths = directories.clone();
    paths.extend(directories.iter().flat_map(|directory| list_json_files(directory).unwrap_or_default()));
    paths.iter().filter_map(|path| path.metadata().ok()).map(|file| (file.len(), file.modified().ok())).collect()
}

/// Lets `cnm-resolver` find podman's own networks, whose containers it must recognise.
pub fn share_directory_with_resolver() -> Result<(), Error> {
    let Some(directory) = own_directory()? else { return Ok(()) };
    Ok(resolver_client::add_podman_directory(directory, ROOTFUL_DIRECTORY)?)
}

fn read(file: &Path) -> Result<Option<Value>, Error> {
    match fs::read(file) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(invalid),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(read_error(file, &error)),
    }
}

fn invalid(error: serde_json::Error) -> Error {
    Error::new(Code::Decoding, error.to_string())
}

/// Converts a podman network to a CNI configuration. Returns `None` if the network does not use one of cnm's drivers.
pub(crate) fn translate(saved: &Value, file: &Path, config_dir: &Path) -> Result<Option<NetworkConfig>, Error> {
    let Some(driver) = saved["driver"].as_str().and_then(find_driver) else { return Ok(None) };
    let conflist = configuration(driver, &PodmanNetwork::deserialize(saved).map_err(invalid)?)?;
    let network = conflist.to_network(config_dir)?;
    Ok(Some(NetworkConfig { file: file.to_owned(), ..network }))
}
