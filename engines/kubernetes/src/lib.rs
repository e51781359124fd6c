//! The pod network of Kubernetes: turns the settings of the manifest and the nodes of the API into the configurations
//! of `overlay-agent` and of the plugins.
//!
//! The binary `cnm-kubernetes` reads the API and runs the daemons. This library has all that needs no client.

#![forbid(unsafe_code)]

pub mod install;
pub mod network;
pub mod nodes;
pub mod settings;
