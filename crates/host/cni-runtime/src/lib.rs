//! This crate does the runtime's part of CNI, like Go's libcni: it reads network configurations, calls their plugins,
//! and saves the results.
//!
//! This crate does not parse command lines, and does not know how podman and Docker store their networks.

#![warn(clippy::print_stderr)]

mod batch;
pub mod cache;
pub mod configuration;
pub mod container;
pub mod endpoint;
pub mod id;
pub mod live_keys;
pub mod metadata;
pub mod own_keys;
pub mod parallel;
pub mod plugin_chain;
pub mod plugin_choice;
pub mod port_mapping;
pub mod repair;
pub mod required_plugins;
mod restriction;
pub mod runtime;
pub mod sandbox;
pub mod views;

pub use model::plugin_kind;
