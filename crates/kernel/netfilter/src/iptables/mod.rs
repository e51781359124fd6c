//! The iptables backend for masquerading, publishing ports and accepting forwarded packets. It creates the same rules
//! as the CNI reference plugins.
//!
//! The modules `masquerade`, `host_ports` and `cni_forward` each define the rules for one of these tasks, and plan the
//! changes. The module `tables` reads the existing rules and applies the changes, by netlink or `iptables-restore`.

pub(crate) mod change;
pub(crate) mod cni_forward;
mod extensions;
pub(crate) mod host_ports;
pub(crate) mod interfaces;
pub(crate) mod masquerade;
pub(crate) mod nf_tables_variant;
pub(crate) mod programs;
pub(crate) mod rule;
pub(crate) mod tables;
pub(crate) mod unused;
