//! Asks dockerd at its socket.
//!
//! - [`api`] makes single requests, for commands and for the driver.
//! - [`Session`] stays connected, for the watcher.

pub mod api;
mod events;
pub mod http;
mod session;

pub use events::add_stop_reasons;
pub use session::Session;
