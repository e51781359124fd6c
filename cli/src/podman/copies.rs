//! Copies of podman's overlays. podman does not tell its drivers when it removes a network, so `cnm repair` finds that out by them.
//!
//! systemd runs it whenever podman's folder of networks changes (`cnm-ingress.path`).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::{Code, Error};

use crate::configuration::Network;
use crate::new_network::cluster;
use crate::podman::folders::is_rootless;
use crate::runtime::Runtime;

/// Has the CNI configuration of each network, in a file with its name.
const FOLDER: &str = "/var/lib/cnm/podman";

fn path(network: &str) -> PathBuf {
    Path::new(FOLDER).join(network)
}

/// Whether a network has a copy, so that its removal will be noticed.
pub(crate) fn has_copy(network: &str) -> bool {
    path(network).exists()
}

/// The overlays that podman has.
///
/// # Errors
/// If the networks cannot be read.
pub(crate) fn overlays(runtime: &Runtime) -> Result<Vec<Network>, Error> {
    let mut networks = runtime.networks()?;
    networks.retain(|network| network.metadata().created_by_podman && cluster::definition(network).is_some());
    Ok(networks)
}

/// The copies of networks that are not among `overlays` any more, or that were created again with other links or subnets.
pub(crate) fn outdated(runtime: &Runtime, overlays: &[Network]) -> Vec<Network> {
    let files = fs::read_dir(FOLDER).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |file: PathBuf| {
        let copy = Network::from_saved(&fs::read(&file).ok()?, &runtime.configurations).ok()?;
        Some(Network { file, ..copy })
    };
    let is_current =
        |copy: &Network| overlays.iter().any(|network| cluster::definition(network) == cluster::definition(copy));
    files.filter(|_| !is_rootless()).filter_map(read).filter(|copy| !is_current(copy)).collect()
}

/// Saves a copy of a network, unless it is there.
///
/// # Errors
/// If the file cannot be written.
pub(crate) fn save(network: &Network) -> Result<(), Error> {
    let file = path(&network.name);
    if fs::read(&file).is_ok_and(|bytes| bytes == network.bytes) {
        return Ok(());
    }
    let failed = |error: io::Error| Error::new(Code::Io, format!("cannot write {}: {error}", file.display()));
    fs::create_dir_all(FOLDER).and_then(|()| fs::write(&file, &network.bytes)).map_err(failed)
}
