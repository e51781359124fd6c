//! Keeps this node's pod network in the desired state, in the modes that route packets between the nodes' podCIDRs:
//! `vxlan`, `direct` and `wireguard`.
//!
//! [`RoutedNode`] runs the periodic reconciliation. It uses the crate `pod_routes` to make the changes in the kernel.

mod earlier_pods;
mod forwarding;
pub mod metrics;
mod ping;
mod plugins;
mod pods;
mod preceding_file;
mod probes;
mod round;
mod runtime_plugins;

pub use round::RoutedNode;
