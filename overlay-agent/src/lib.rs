//! The control plane of overlay networks: one daemon on each host.
//!
//! The agent reads this host's containers from the kernel, advertises them to the other hosts by gossip, and writes the
//! containers of the other hosts to the kernel. The plugin `vxlan-overlay` creates the networks.

#![forbid(unsafe_code)]

pub mod agent;
pub mod api;
mod clock;
pub mod cluster;
pub mod config;
pub mod host;
mod ingress;
pub mod kernel;
mod names;
pub mod networks;
pub mod notifications;
pub mod probe;
mod problem;
pub mod program;
mod transport;
mod upgrade;
mod wireguard;
