//! Gives each host its own address ranges in an overlay: for its containers (`claims`, `usage`), and for the alias
//! addresses by which it forwards published ports to other hosts' containers (`ingress`).

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
