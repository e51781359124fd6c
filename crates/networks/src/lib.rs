//! Creates, connects, removes, prunes and repairs networks, for the command `cnm` and for the drivers of podman and
//! Docker.
//!
//! Actions take their own options and return what they have done. They parse no command line, and print only warnings.

pub mod agent;
pub mod attach;
pub mod checks;
pub mod cluster;
mod concurrent_del;
pub mod connect;
pub mod create;
mod daemon_socket;
mod default_bridge;
pub mod defaults;
mod dhcp_lease;
pub mod endpoint_options;
pub mod error;
mod follow_podman;
mod gateway_order;
pub mod health;
mod host_addresses;
pub mod host_ports;
pub mod ingress;
pub mod membership;
mod misspelling;
pub mod mtu;
pub mod new_network;
pub mod podman_copies;
mod pool;
pub mod privileges;
pub mod properties;
pub mod prune;
pub mod readable;
mod refused_packets;
pub mod remove;
pub mod repair;
pub mod settings;
pub mod shared;
pub mod status;
pub mod store;
pub mod subnets;
pub mod target;
pub mod uninstall;
mod unknown_keys;
pub mod watch;
