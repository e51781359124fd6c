//! The containers' DNS names, and the services that several containers form by sharing a name.

pub(crate) mod server;
pub(crate) mod service;
