//! Follows the notifications of nf_tables, on the host and in a container's sandbox.

pub(crate) mod host;
pub(crate) mod notifications;
pub(crate) mod sandbox;
