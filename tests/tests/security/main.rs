//! Attacks on the host's networks by containers, by users without privileges and by other machines, and mistakes in
//! configurations.
//!
//! One file for each kind of attack or mistake.

mod advertisements;
mod forged_indices;
mod forwarding;
mod gateway_modes;
mod later_firewall;
mod locks;
mod many_links;
mod masqueraded_packets;
mod mistakes;
mod other_plugins;
mod vxlan;

/// The subnet of the test networks.
const V4: &str = "10.1.2.0/24";
