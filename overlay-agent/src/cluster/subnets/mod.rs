//! Divides a network's addresses between the hosts: host subnets, their free addresses, and ingress addresses.

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
