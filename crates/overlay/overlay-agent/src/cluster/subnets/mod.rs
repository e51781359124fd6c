//! Gives each host its own address ranges in an overlay.

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
