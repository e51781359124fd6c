//! Follows the notifications of the host's nf_tables.

pub(crate) mod host;
pub(crate) mod notifications;
