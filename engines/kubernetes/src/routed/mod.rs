//! The work of a node with routed pods. [`RoutedNode`] does it in rounds, and `pod_routes` changes the kernel.

pub mod metrics;
mod ping;
mod pods;
mod probes;
mod round;
mod saved_mtu;

pub use round::RoutedNode;
