//! The control plane of overlay networks: one process on each host.
//!
//! It reads this host's containers from the kernel, tells the other hosts about them, and writes the containers of the other
//! hosts to the kernel. The plugin `vxlan-overlay` creates the networks.

#![forbid(unsafe_code)]

pub mod agent;
pub mod cluster;
pub mod config;
mod encryption;
pub mod ingress;
pub mod kernel;
pub mod metrics;
mod names;
pub mod networks;
pub mod notifications;
mod own_address;
mod paths;
pub mod ping;
pub mod program;
pub mod signals;
pub mod socket;
pub mod state;
pub mod status;
pub mod transport;
pub mod wireguard;
