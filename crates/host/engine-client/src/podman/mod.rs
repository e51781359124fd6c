//! Asks podman, which has no daemon. Each container's conmon says which podman owns the container.

mod command;
mod conmon;
mod process;

pub use command::{PodInfo, Podman, PodmanEvent};
pub use conmon::{Conmon, Conmons};
pub use process::{is_frozen, last_health};
