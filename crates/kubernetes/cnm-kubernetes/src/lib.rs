//! Sets up the Kubernetes pod network on one node.
//!
//! The binary `cnm-kubernetes` runs as a daemon on each node, and connects this library to the Kubernetes API. The
//! library can be tested without a cluster.

#![forbid(unsafe_code)]

pub mod api_watch;
pub mod conflist;
pub mod files;
pub mod firewall_settings;
pub mod install;
pub mod network_file;
pub mod node_api;
mod outage;
pub mod policy;
pub mod routed;
pub mod settings;
pub mod stored;
