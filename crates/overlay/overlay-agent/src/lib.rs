//! `overlay-agent` (the agent): the control plane of overlay networks. One such daemon runs on each host.
//!
//! The agent reads this host's containers from the kernel, advertises them to the other hosts by gossip, and writes
//! forwarding and neighbour entries for the other hosts' containers. The plugin `vxlan-overlay` creates the networks.
//!
//! The modules use these terms:
//!
//! | term | meaning |
//! |---|---|
//! | endpoint | a container's interface, or a host's gateway address on the overlay's bridge |
//! | definition | an overlay's subnets, and the options that must be the same on all hosts |
//! | host subnet | the range of an overlay's subnet from which one host assigns addresses |
//! | claim | a host's reservation of host subnets, which it announces by gossip |
//! | seed | a host that the agent contacts first, to learn the other hosts; the configuration lists the seeds |
//! | chitchat | the gossip library |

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
