//! The commands of `cnm`. Each function returns what its command prints.

pub(crate) mod cluster;
pub(crate) mod connect;
pub(crate) mod drain;
pub(crate) mod graph;
pub(crate) mod install;
pub(crate) mod network;
pub(crate) mod overlay;
pub(crate) mod prune;
pub(crate) mod repair;
pub(crate) mod sandbox;
pub(crate) mod status;
pub(crate) mod trace;
pub(crate) mod uninstall;
pub(crate) mod upgrade;
