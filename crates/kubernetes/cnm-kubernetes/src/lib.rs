//! Sets up the Kubernetes pod network on one node. Most clusters use [`routed`]; [`upgrade`] has the mode `overlay`,
//! for clusters that were installed with cnm 0.2.0.
//!
//! The binary `cnm-kubernetes` runs as a daemon on each node, and connects this library to the Kubernetes API. The
//! library can be tested without a cluster.

#![forbid(unsafe_code)]

pub mod api_watch;
pub mod conflist;
pub mod daemon;
pub mod files;
pub mod firewall_settings;
pub mod install;
pub mod network_file;
pub mod node_api;
mod outage;
pub mod policy;
pub mod routed;
pub mod settings;
pub mod upgrade;
