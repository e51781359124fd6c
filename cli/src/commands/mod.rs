//! The commands of `cnm`. Each function returns what its command prints.

mod cleaning;
pub(crate) mod connect;
pub(crate) mod create;
mod endpoint_options;
pub(crate) mod gateway_order;
pub(crate) mod graph;
mod host_addresses;
mod host_ports;
pub(crate) mod ingress;
pub(crate) mod install;
pub(crate) mod network;
pub(crate) mod overlay;
pub(crate) mod prune;
mod refused_packets;
pub(crate) mod remove;
pub(crate) mod repair;
mod request;
pub(crate) mod sandbox;
pub(crate) mod status;
