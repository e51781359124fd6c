//! Describes firewall rules independently of the backend that creates them.

pub(crate) mod allow_list;
pub(crate) mod backend;
pub(crate) mod forwarding;
pub(crate) mod intent;
mod port_runs;
pub(crate) mod publish;
pub(crate) mod rule_owner;
pub(crate) mod traits;
