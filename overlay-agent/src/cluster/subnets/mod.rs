//! Gives each host its own address ranges in an overlay.
//!
//! - `claims` reserves *host subnets*: the ranges from which this host assigns addresses to its containers.
//! - `usage` counts the free addresses, so that the agent knows when this host needs another host subnet.
//! - `ingress` computes this host's address range for the routing mesh. When this host forwards a connection on a
//!   published port to a container on another host, it uses an address from that range as the DNAT target.

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
