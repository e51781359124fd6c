//! The checks of the containers that earlier releases have connected for Docker.

mod live_restore;

pub use live_restore::find_live_restore_risks;
