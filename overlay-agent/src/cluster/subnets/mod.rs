//! Gives each host its own address ranges in an overlay: for its containers (`claims`, `usage`), and for the DNAT
//! targets of the routing mesh (`ingress`).

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
