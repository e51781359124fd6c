//! Finds out whether a container belongs to Docker or podman by reading these engines' files. That also works for a
//! container that is not running.
//!
//! Only the engines' default directories below `/var/lib` are read. So the containers of a rootless engine, or of an
//! engine with a custom data directory, are not found.

use std::path::Path;

use cni_runtime::id::is_prefix_of;
use serde::Deserialize;
use system::file::file_names;

use crate::files::read_json;
use crate::podman::internals::is_podman_container;

/// The directory in which Docker has a subdirectory for each container, named by the container's id.
const DOCKER_CONTAINERS: &str = "/var/lib/docker/containers";

/// Docker's `config.v2.json`.
#[derive(Deserialize)]
struct DockerContainer {
    /// The container's name, with a leading slash.
    #[serde(rename = "Name")]
    name: String,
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
