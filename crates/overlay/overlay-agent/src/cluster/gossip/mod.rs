//! Exchanges the hosts' state, such as their networks and containers, between the agents.

pub(super) mod endpoint_entries;
pub(super) mod instance;
mod push;
pub(super) mod replicas;
pub(super) mod schedule;
pub(super) mod seeds;
