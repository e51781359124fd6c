//! Reads the networks that podman 5 has saved, and converts them to CNI configurations.

mod caller;
mod directories;
mod network;
mod pasta;
mod saved;
mod settings;

pub use caller::Caller;
pub(crate) use directories::lock_networks;
pub use directories::{DRIVER_PATH, has_rootless_storage, is_manageable_here, is_rootless};
pub(crate) use network::BRIDGE_METRIC;
pub use network::{DRIVERS, IPAM_DRIVER, PodmanNetwork, configuration, find_driver};
pub use pasta::{HAS_FORWARDER, warn_if_refused};
pub(crate) use saved::{add_networks, read_network, subnets_by_network, translate};
pub use saved::{file_versions, find_ignored_allow_lists};
pub(crate) use settings::{CONTAINERS_CONF, STORAGE_CONF};
