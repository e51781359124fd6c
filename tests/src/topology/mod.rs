//! The hosts, sandboxes and LANs of a test, which consist of network and mount namespaces.

pub(crate) mod host;
pub(crate) mod lan;
mod mounts;
pub(crate) mod namespace;
pub(crate) mod root;
pub(crate) mod sandbox;
