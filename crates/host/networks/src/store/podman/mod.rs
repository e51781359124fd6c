//! Reads the networks that podman 5 has saved, and converts them to CNI configurations.

mod macvlan_parent;
mod network;
mod rootless;
mod saved;

pub use macvlan_parent::find_wrong_parent;
pub(crate) use network::BRIDGE_METRIC;
pub use network::{DRIVERS, IPAM_DRIVER, PodmanNetwork, UPLINK_MTU, configuration, find_driver};
pub use rootless::{HAS_FORWARDER, is_manageable_here, is_rootless};
pub(crate) use saved::{add_networks, own_bridge_subnets, read_network, subnets_by_network, translate};
pub use saved::{file_versions, find_ignored_allow_lists, is_in_unmanaged_network, share_directory_with_resolver};
