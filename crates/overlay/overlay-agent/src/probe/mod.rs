//! Probes the network paths to the cluster's other hosts.
//!
//! There are two kinds of probe, and both report a broken path as a `Fault`:
//! - Pings run all the time (module `paths`). The other host's kernel answers them, so they work with any version of
//!   that host's agent.
//! - A port test sends UDP packets to the other host's VXLAN port, and that host's agent answers them. It works even if
//!   ICMP is blocked. It runs only on request, for example for `cnm status` (module `examine`).

pub(crate) mod examine;
mod fault;
pub(crate) mod paths;
pub mod ping;
pub(crate) mod port_test;
pub(crate) mod sockets;
