//! How hosts form a cluster: joining and leaving, keys, tunnel addresses and host subnets.

mod changes;
mod commands;
mod getting_started;
mod keys;
mod membership;
mod newcomers;
mod subnets;
mod tunnel_address;
