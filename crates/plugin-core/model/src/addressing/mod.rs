//! Types and calculations for addresses:
//!
//! - `family`: IPv4 or IPv6.
//! - `host_subnet`: the range of an overlay's subnet from which one host assigns addresses.
//! - `ingress`: stand-in addresses for containers on other hosts. An overlay's routing mesh uses them as DNAT targets
//!   when it forwards a published port to such a container.
//! - `mac`: MAC addresses.

pub(crate) mod family;
pub(crate) mod host_subnet;
pub(crate) mod ingress;
pub(crate) mod mac;
