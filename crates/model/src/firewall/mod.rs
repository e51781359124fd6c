//! Firewall intents, their owners, and the backends that turn intents into rules.

pub(crate) mod backend;
pub(crate) mod forwarding;
pub(crate) mod intent;
pub(crate) mod publish;
pub(crate) mod rule_owner;
