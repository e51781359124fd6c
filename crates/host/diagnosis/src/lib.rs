//! Examines this host's networks for `cnm status` ([`status`]) and `cnm trace` ([`trace`]), and returns what it has
//! found. It also [`probes`] the host's firewall, and lists [`services`] and what a [`drain`] leaves. It repairs
//! nothing and prints nothing.

#![warn(clippy::print_stderr)]

pub mod cluster;
pub mod drain;
mod firewall_remedy;
pub mod probes;
pub mod refused;
pub mod services;
pub mod status;
pub mod trace;
