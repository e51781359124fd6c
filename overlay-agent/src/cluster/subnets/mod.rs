//! Divides a network's addresses between the hosts: host subnets, their free addresses, and ingress addresses.
//!
//! A host subnet is the range of an overlay's subnet from which one host assigns addresses. An ingress address is a
//! virtual IP address that a host assigns to a remote container. The host DNATs load-balanced connections to that
//! address, so that the replies return through the same host without SNAT.

pub(super) mod claims;
pub(super) mod ingress;
pub(super) mod usage;
