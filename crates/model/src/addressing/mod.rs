//! Types and calculations for addresses:
//!
//! - `family`: IPv4 or IPv6.
//! - `host_subnet`: the range of an overlay's subnet from which one host assigns addresses.
//! - `ingress`: the addresses with which an overlay's routing mesh forwards connections to other hosts.
//! - `mac`: MAC addresses.

pub(crate) mod family;
pub(crate) mod host_subnet;
pub(crate) mod ingress;
pub(crate) mod mac;
