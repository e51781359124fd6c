//! Tells the networks of rootless podman from root's networks.

use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::is_rootless_podman;
use engine_client::podman::internals::rootless_directory;

/// Whether a network belongs to the user's rootless podman.
pub fn is_rootless(network: &NetworkConfig) -> bool {
    rootless_directory().is_some_and(|directory| network.file.starts_with(directory))
}

/// Whether this process runs in the right namespaces to manage a network's containers. A rootless network requires
/// rootless podman's namespaces, and every other network requires the host's.
pub fn is_manageable_here(network: &NetworkConfig) -> bool {
    is_rootless_podman() == is_rootless(network)
}
