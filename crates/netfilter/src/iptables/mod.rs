//! iptables: masquerading, published ports and forwarding with the rules of the reference plugins.
//!
//! `masquerade`, `host_ports` and `cni_forward` define the required rules and plan the changes. `tables` reads the
//! existing rules and applies the changes, by netlink or with `iptables-restore`.

pub(crate) mod change;
pub(crate) mod cni_forward;
mod extensions;
pub(crate) mod host_ports;
pub(crate) mod masquerade;
pub(crate) mod nf_tables_variant;
pub(crate) mod programs;
pub(crate) mod rule;
pub(crate) mod tables;
pub(crate) mod unused;
