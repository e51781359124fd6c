//! Connecting containers to networks, and disconnecting them.

mod connect;
mod containers;
mod runtimes;
mod sandboxes;
mod saved_results;
