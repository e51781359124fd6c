//! Reads the storage of root's podman.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::id::is_prefix_of;
use serde::Deserialize;
use system::file::file_names;

use super::settings::storage_paths;
use crate::files::read_json;

/// The directory in which podman has a subdirectory `DRIVER-containers` for each storage driver.
const PODMAN_STORAGE: &str = "/var/lib/containers/storage";
/// The file in podman's storage that has the network backend which podman chose at its first run.
const CHOSEN_BACKEND: &str = "defaultNetworkBackend";

#[derive(Deserialize)]
struct PodmanContainer {
    id: String,
    #[serde(default)]
    names: Vec<String>,
}

/// Returns the directory of the storage, as `storage.conf` sets it.
pub fn rootful_storage() -> Result<PathBuf, Error> {
    Ok(storage_paths(&["graphroot"])?.into_iter().next().unwrap_or_else(|| PODMAN_STORAGE.into()))
}

/// Returns `cni` or `netavark`, or `None` before podman's first run with this `storage`.
pub fn read_chosen_backend(storage: &Path) -> Result<Option<String>, Error> {
    let file = storage.join(CHOSEN_BACKEND);
    match fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        backend => backend.map(Some).map_err(|error| Error::io("read", &file, error)),
    }
}

/// Whether the default storage has a container with this name or id prefix.
pub(crate) fn is_podman_container(argument: &str) -> bool {
    list_podman_containers()
        .iter()
        .any(|PodmanContainer { id, names }| names.iter().any(|name| name == argument) || is_prefix_of(argument, id))
}

/// Whether root's podman, or another program that shares its storage, has a container.
pub fn has_podman_containers() -> bool {
    !list_podman_containers().is_empty()
}

/// Whether podman's default storage, or one of the `storages`, has the container with this id.
pub(crate) fn is_in_podman_storage<'a>(id: &str, storages: impl Iterator<Item = &'a Path>) -> bool {
    let mut directories = storages.chain([Path::new(PODMAN_STORAGE)]).flat_map(container_directories);
    directories.any(|directory| directory.join(id).exists())
}

/// Returns the directories in which a storage of podman keeps its containers.
fn container_directories(storage: &Path) -> impl Iterator<Item = PathBuf> {
    let names = file_names(storage).unwrap_or_default();
    names.into_iter().filter(|name| name.ends_with("-containers")).map(|name| storage.join(name))
}

fn list_podman_containers() -> Vec<PodmanContainer> {
    let mut containers = Vec::new();
    for directory in container_directories(Path::new(PODMAN_STORAGE)) {
        for file in ["containers.json", "volatile-containers.json"] {
            containers.append(&mut read_json(&directory.join(file)).unwrap_or_default());
        }
    }
    containers
}
