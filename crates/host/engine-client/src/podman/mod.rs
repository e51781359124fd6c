//! Asks podman, which has no daemon. Each container's conmon says which podman owns the container.

mod command;
mod control_group;
pub mod internals;
pub mod netavark;

pub use command::{PodInfo, Podman, PodmanEvent};
pub use control_group::is_frozen;
