//! Replicates the records of all hosts with the gossip library chitchat.

pub(super) mod endpoint_entries;
pub(super) mod instance;
mod push;
pub(super) mod replicas;
pub(super) mod schedule;
pub(super) mod seeds;
