//! `overlay-agent` (the agent): the control plane of overlay networks. One such daemon runs on each host.
//!
//! The agent reads this host's containers from the kernel, advertises them to the other hosts by gossip, and writes
//! forwarding and neighbour entries for the other hosts' containers. The plugin `vxlan-overlay` creates the networks.
//!
//! The gossip library is chitchat.

#![forbid(unsafe_code)]

pub mod agent;
pub mod api;
mod clock;
pub mod cluster;
pub mod config;
pub mod host;
mod ingress;
pub mod kernel;
mod monitoring;
mod names;
pub mod networks;
pub mod notifications;
pub mod probe;
mod problem;
pub mod program;
mod transport;
mod wireguard;
