//! Keeps a copy of the configuration of each overlay network that was created with podman.
//!
//! podman does not notify a network's driver when the user removes the network. So `repair::follow_podman` compares
//! podman's current networks with the copies, and cleans up after a removed network.

use std::fs;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::configuration::{NetworkConfig, ok_unless_unreadable};
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use system::file::{self, Access, Durability, is_failed_read};

use crate::cluster::definitions;
use crate::engines::multi_engine;
use crate::store::podman;

/// The directory with the copies. Each file is named after its network.
const DIRECTORY: &str = "/var/lib/cnm/podman";

fn path(network: &str) -> PathBuf {
    Path::new(DIRECTORY).join(network)
}

/// Whether cnm has saved a copy of a podman network, and so will notice when podman removes the network. True if
/// that is unknown, because callers delete the links of a network that has no copy.
pub fn has_copy(network: &str) -> bool {
    path(network).try_exists().unwrap_or_else(|error| is_failed_read(&error))
}

/// Returns the overlay networks that were created with podman and that use `overlay-agent`.
pub fn overlays(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = multi_engine::descriptions(runtime)?;
    networks.retain(|network| network.metadata.origin == Origin::Podman && definitions::is_agent_overlay(network));
    Ok(networks)
}

/// Finds the overlay networks that podman has removed, or recreated with other settings. Returns cnm's saved copies of
/// their old configurations. `overlays` lists the overlay networks that podman has at present.
pub(crate) fn outdated(runtime: &Runtime, overlays: &[NetworkConfig]) -> Result<Vec<NetworkConfig>, Error> {
    // The copies in `DIRECTORY` describe the networks of rootful podman. Rootless podman does not see these networks,
    // so they would all seem to be removed.
    if is_rootless_podman() {
        return Ok(Vec::new());
    }

    let mut copies = Vec::new();
    for name in file::file_names(Path::new(DIRECTORY)).map_err(|error| Error::io("list", DIRECTORY, error))? {
        let file = path(&name);
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) if is_failed_read(&error) => return Err(Error::io("read", &file, error)),
            Err(_) => continue,
        };
        let Ok(copy) = NetworkConfig::from_saved(&bytes, &runtime.config_dir) else { continue };
        if !overlays.iter().any(|network| has_same_definition(network, &copy)) && is_removed(runtime, &copy)? {
            copies.push(NetworkConfig { file, ..copy });
        }
    }
    Ok(copies)
}

/// Whether podman's file confirms that the network of a copy was removed, or recreated with other settings. A network
/// whose file is invalid is not removed: it returns when the file is corrected.
fn is_removed(runtime: &Runtime, copy: &NetworkConfig) -> Result<bool, Error> {
    let file = ok_unless_unreadable(podman::read_network(&copy.name, &runtime.config_dir))?;
    Ok(file.is_some_and(|network| network.is_none_or(|network| !has_same_definition(&network, copy))))
}

fn has_same_definition(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    definitions::fixed_definition(first) == definitions::fixed_definition(second)
}

/// Whether a network's copy exists and is up to date.
pub(crate) fn is_saved(network: &NetworkConfig) -> bool {
    fs::read(path(&network.name)).is_ok_and(|bytes| bytes == network.bytes)
}

/// Saves a copy of a network's configuration, unless an identical copy exists.
pub fn save(network: &NetworkConfig) -> Result<(), Error> {
    if is_saved(network) {
        return Ok(());
    }
    let path = path(&network.name);
    // A fixed temporary name is safe, because the caller holds the configuration lock. The temporary file is outside of
    // `DIRECTORY`, because every file in there is read as a network's configuration.
    let temporary = Path::new(DIRECTORY).with_extension("new");
    file::replace(&path, &temporary, &network.bytes, Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", &path, error))
}
