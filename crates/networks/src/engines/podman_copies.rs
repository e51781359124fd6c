//! Keeps a copy of the configuration of each overlay network that was created with podman.
//!
//! podman does not notify a network's driver when the user removes the network. So `repair::follow_podman` compares
//! podman's current networks with the copies. If podman lacks the network that a copy describes, that network was
//! removed, and cnm uses the copy to clean up after it.

use std::fs;
use std::path::{Path, PathBuf};

use cni::Error;
use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use libcni::runtime::{Runtime, is_rootless_podman};
use system::file::{self, Access, Durability};

use crate::cluster::definitions;
use crate::engines::multi_engine;

/// The directory in which cnm keeps a copy of the CNI configuration of each overlay network that was created with
/// podman. Each file is named after its network.
const DIRECTORY: &str = "/var/lib/cnm/podman";

fn path(network: &str) -> PathBuf {
    Path::new(DIRECTORY).join(network)
}

/// Whether cnm has saved a copy of a podman network, and so will notice when podman removes the network.
pub fn has_copy(network: &str) -> bool {
    path(network).exists()
}

/// Returns the overlay networks that were created with podman and that use the daemon `overlay-agent`.
pub fn overlays(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = multi_engine::descriptions(runtime)?;
    networks.retain(|network| network.metadata.origin == Origin::Podman && definitions::is_agent_overlay(network));
    Ok(networks)
}

/// Finds the overlay networks that podman has removed, or recreated with other settings. Returns cnm's saved copies of
/// their old configurations. `overlays` lists the overlay networks that podman has at present.
pub(crate) fn outdated(runtime: &Runtime, overlays: &[NetworkConfig]) -> Vec<NetworkConfig> {
    // The copies in `DIRECTORY` describe the networks of rootful podman. Rootless podman does not see these networks,
    // so they would all seem to be removed.
    if is_rootless_podman() {
        return Vec::new();
    }

    let mut copies = Vec::new();
    for entry in fs::read_dir(DIRECTORY).into_iter().flatten().flatten() {
        let file = entry.path();
        let Ok(bytes) = fs::read(&file) else { continue };
        let Ok(copy) = NetworkConfig::from_saved(&bytes, &runtime.config_dir) else { continue };
        if overlays.iter().all(|network| definitions::definition(network) != definitions::definition(&copy)) {
            copies.push(NetworkConfig { file, ..copy });
        }
    }
    copies
}

/// Whether cnm's saved copy of a podman network's configuration exists and is up to date.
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
