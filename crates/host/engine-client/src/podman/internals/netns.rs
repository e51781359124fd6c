//! Recognises podman's network namespaces by their paths.

use std::path::Path;

/// Whether `path` has the name that podman gives the network namespace of a container or pod.
#[must_use]
pub fn is_container_netns(path: &str) -> bool {
    Path::new(path).file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"netns-"))
}

/// Whether `path` has the form in which a step of `podman build` passes its network namespace: `/proc/PID/fd/NUMBER`.
#[must_use]
pub fn is_build_netns(path: &str) -> bool {
    path.starts_with("/proc/") && Path::new(path).parent().is_some_and(|directory| directory.ends_with("fd"))
}
