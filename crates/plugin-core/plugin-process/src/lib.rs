//! The code that cnm's CNI plugins share: it reads the request, opens the container's network namespace, lets the crate
//! `lifecycle` execute the CNI command, and prints the result.
//!
//! [`delegate`] calls other plugins, usually for IPAM.

#![forbid(unsafe_code)]

mod batch;
mod call;
mod chain;
mod chained_plugin;
pub mod delegate;
mod file_name;
mod live_keys;
mod network_plugin;
mod pod_admission;
mod protections;
mod repaired;
mod serve;

pub use batch::BATCH_ARGUMENT;
pub use call::{ask_overlay_agent, find_lan_user};
pub use chain::{CHAIN_ARGUMENTS, CHAIN_GREETING};
pub use chained_plugin::ChainedPlugin;
pub use file_name::select_plugin;
pub use network_plugin::{NetworkPlugin, read_driver};
pub use serve::{serve, serve_by_name};
