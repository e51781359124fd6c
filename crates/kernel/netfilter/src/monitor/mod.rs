//! Follows the notifications of the host's nf_tables.

pub mod admin_rules;
pub(crate) mod host;
pub(crate) mod notifications;
