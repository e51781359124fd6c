//! Copies of podman's overlays. podman does not notify its drivers when it removes a network, so
//! `repair::follow_podman` compares the networks with these.

use std::fs;
use std::path::{Path, PathBuf};

use cni::{Code, Error};
use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use libcni::runtime::{Runtime, is_rootless_podman};
use system::file::{self, Access, Durability};

use crate::cluster::definitions;
use crate::engines::multi_engine;

/// Has the CNI configuration of each network, in a file with its name.
const DIRECTORY: &str = "/var/lib/cnm/podman";

fn path(network: &str) -> PathBuf {
    Path::new(DIRECTORY).join(network)
}

/// Whether a network has a copy, so that its removal will be noticed.
pub fn has_copy(network: &str) -> bool {
    path(network).exists()
}

/// The overlays that podman has.
///
/// # Errors
/// If the networks cannot be read.
pub fn overlays(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = multi_engine::descriptions(runtime)?;
    networks.retain(|network| network.metadata.origin == Origin::Podman && definitions::definition(network).is_some());
    Ok(networks)
}

/// The copies of networks that are not among `overlays` any more, or that were created again with other links or
/// subnets.
pub(crate) fn outdated(runtime: &Runtime, overlays: &[NetworkConfig]) -> Vec<NetworkConfig> {
    let files = fs::read_dir(DIRECTORY).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |file: PathBuf| {
        let copy = NetworkConfig::from_saved(&fs::read(&file).ok()?, &runtime.config_dir).ok()?;
        Some(NetworkConfig { file, ..copy })
    };
    let is_current = |copy: &NetworkConfig| {
        overlays.iter().any(|network| definitions::definition(network) == definitions::definition(copy))
    };
    files.filter(|_| !is_rootless_podman()).filter_map(read).filter(|copy| !is_current(copy)).collect()
}

/// Whether the copy of a network exists and is up to date.
pub(crate) fn is_saved(network: &NetworkConfig) -> bool {
    fs::read(path(&network.name)).is_ok_and(|bytes| bytes == network.bytes)
}

/// Saves a copy of a network, unless it is there.
///
/// # Errors
/// If the file cannot be written.
pub fn save(network: &NetworkConfig) -> Result<(), Error> {
    if is_saved(network) {
        return Ok(());
    }
    let path = path(&network.name);
    // The caller has the lock of the configurations. The temporary file must not look like a copy.
    let temporary = Path::new(DIRECTORY).with_extension("new");
    file::replace(&path, &temporary, &network.bytes, Access::Public, Durability::Synced)
        .map_err(|error| Error::new(Code::Io, format!("cannot write {}: {error}", path.display())))
}
