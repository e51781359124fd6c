//! Reconciles a node in the routed modes (`vxlan`, `direct` and `wireguard`). [`RoutedNode`] runs the periodic
//! reconciliation, and the crate `pod_routes` changes the kernel.

mod forwarding;
pub mod metrics;
mod ping;
mod plugins;
mod pods;
mod preceding_file;
mod probes;
mod round;
mod saved_mtu;

pub use round::RoutedNode;
