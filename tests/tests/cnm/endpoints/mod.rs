//! Connecting containers to networks, and disconnecting them.

mod addresses;
mod connect;
mod containers;
mod runtimes;
mod sandboxes;
mod saved_results;
