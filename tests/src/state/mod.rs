//! Reading and comparing the state of a namespace: links, routes, qdiscs, sysctls and firewall rules.

pub(crate) mod firewall;
pub(crate) mod links;
pub(crate) mod normalized;
mod queues;
pub(crate) mod routes;
pub(crate) mod snapshot;
mod sysctl;
