//! How hosts form a cluster: joining and leaving, keys, tunnel addresses and host subnets.

mod changes;
mod clear_text;
mod commands;
mod getting_started;
mod keys;
mod late_underlay;
mod list_updates;
mod membership;
mod newcomers;
mod removal;
mod subnets;
mod tunnel_address;
