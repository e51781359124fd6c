//! Finds out whether a container belongs to Docker or podman by reading these engines' files. That also works for a
//! container that is not running.
//!
//! Only the engines' default directories below `/var/lib` are read. So the containers of a rootless engine, or of an
//! engine with a custom data directory, are not found.

use std::fs;
use std::path::{Path, PathBuf};

use cni_runtime::id::is_prefix_of;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use system::file::file_names;

/// The directory in which Docker has a subdirectory for each container, named by the container's id.
const DOCKER_CONTAINERS: &str = "/var/lib/docker/containers";
/// The directory in which podman has a subdirectory `DRIVER-containers` for each storage driver.
const PODMAN_STORAGE: &str = "/var/lib/containers/storage";

/// Docker's `config.v2.json`.
#[derive(Deserialize)]
struct DockerContainer {
    /// The container's name, with a leading slash.
    #[serde(rename = "Name")]
    name: String,
}

/// An entry of podman's `containers.json`.
#[derive(Deserialize)]
struct PodmanContainer {
    id: String,
    #[serde(default)]
    names: Vec<String>,
}

/// Returns `docker` or `podman`, if exactly one of the two engines has a container with this name or id prefix.
pub fn engine_command(container: &str) -> Option<&'static str> {
    match (is_docker_container(container), is_podman_container(container)) {
        (true, false) => Some("docker"),
        (false, true) => Some("podman"),
        _ => None,
    }
}

fn is_docker_container(argument: &str) -> bool {
    let directory = Path::new(DOCKER_CONTAINERS);
    file_names(directory).unwrap_or_default().iter().any(|id| {
        let container = read_json::<DockerContainer>(&directory.join(id).join("config.v2.json"));
        container
            .is_some_and(|container| container.name.trim_start_matches('/') == argument || is_prefix_of(argument, id))
    })
}

fn is_podman_container(argument: &str) -> bool {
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

/// Reads an engine's file. Returns `None` after any error, because the content only improves a message.
fn read_json<T: DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}
