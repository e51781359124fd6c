//! The networks that podman 5 has saved, and where.

mod directories;
mod network;
mod saved;

pub(crate) use directories::last_changes;
pub use directories::{is_here, is_of_user};
pub use network::{DRIVERS, IPAM_DRIVER, PodmanNetwork, configuration, find_driver};
pub(crate) use saved::{add_networks, read_all};
