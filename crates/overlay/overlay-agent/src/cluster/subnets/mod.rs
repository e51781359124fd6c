//! Gives each host its own address ranges in an overlay.
//!
//! - `claims` reserves *host subnets*: the ranges from which this host assigns addresses to its containers.
//! - `usage` counts the free addresses, so that the agent knows when this host needs another host subnet.
//! - `ingress` computes this host's address range for the routing mesh, which forwards connections on published ports
//!   to containers on other hosts. The addresses in that range are stand-ins for those containers. This host DNATs to a
//!   stand-in instead of the container's real address, so that the replies can be routed back through this host.

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
