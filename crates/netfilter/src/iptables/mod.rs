//! iptables: masquerading, published ports and forwarding with the rules of the reference plugins.
//!
//! `masquerade`, `host_ports`, `cni_forward`, `accept` and `inbound` say which rules are required, and plan the
//! changes. `tables` reads the rules that exist and makes the changes, by netlink or with the programs of iptables.

pub(crate) mod accept;
mod change;
pub(crate) mod cni_forward;
mod extensions;
pub(crate) mod host_ports;
pub(crate) mod inbound;
pub(crate) mod masquerade;
mod nf_tables_variant;
pub(crate) mod programs;
pub(crate) mod rule;
pub(crate) mod tables;
pub(crate) mod unused;
