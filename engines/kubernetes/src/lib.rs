//! Sets up the Kubernetes pod network on one node. Most clusters use [`routed`]; [`overlay`] is for clusters that were
//! installed with cnm 0.2.0.
//!
//! The binary `cnm-kubernetes` reads the API and runs the daemons. This library has everything that needs no client of
//! the API, so it can be tested without a cluster.

#![forbid(unsafe_code)]

pub mod conflist;
pub mod daemon;
pub mod files;
pub mod install;
pub mod network_file;
pub mod node_api;
pub mod overlay;
pub mod policy;
pub mod routed;
pub mod settings;
