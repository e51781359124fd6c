//! Probes the paths to the other hosts.
//!
//! There are two kinds of probe, and both report a broken path as a `Fault`:
//! - Pings run all the time (module `paths`). The other host's kernel answers them, whatever its agent's version.
//! - A port test sends UDP packets to the other host's VXLAN port. It needs that host's agent, but no ICMP, and runs
//!   only on request, as for `cnm status` (module `examine`).

pub(crate) mod examine;
mod fault;
pub(crate) mod paths;
pub mod ping;
pub(crate) mod port_test;
pub(crate) mod sockets;

/// The length of an IPv4 header without options.
const IPV4_HEADER: usize = 20;
/// The length of an IPv6 header without extension headers.
const IPV6_HEADER: usize = 40;
