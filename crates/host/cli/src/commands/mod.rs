//! The implementations of `cnm`'s commands. A command returns its result as an `Output`, in text and in JSON, and the
//! caller prints one of the two.

pub(crate) mod cluster;
pub(crate) mod connect;
pub(crate) mod drain;
pub(crate) mod graph;
pub(crate) mod install;
pub(crate) mod network;
pub(crate) mod overlay;
pub(crate) mod prune;
pub(crate) mod refused;
pub(crate) mod repair;
pub(crate) mod sandbox;
pub(crate) mod status;
pub(crate) mod trace;
pub(crate) mod uninstall;
pub(crate) mod update;
pub(crate) mod upgrade;
