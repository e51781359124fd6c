//! The steps of `cnm upgrade` for the overlays and containers that earlier releases have created for Docker.

mod live_restore;
mod prefer_local;

pub use live_restore::find_live_restore_risks;
pub use prefer_local::keep_local_names;
