//! The firewall of the host: nftables, iptables, firewalld, connection tracking.
//!
//! Callers pass intents (`model::Intent`). This crate turns them into rules, and never reads a network's configuration.
//! `docs/reference/firewall-rules.md` describes the rules.

pub mod client_marks;
mod conntrack;
mod errors;
mod firewall;
mod foreign;
pub mod ingress_target;
mod iptables;
mod monitor;
pub mod netavark;
mod nftables;
pub mod records;
mod redirection;
pub mod response_sources;
pub mod stamp_filter;
#[cfg(test)]
mod testing;
mod upgrade;

pub use conntrack::background::wait_for_walk;
pub use conntrack::{Connection, Conntrack, IsOwnAddress, TrackedConnection};
pub use firewall::{HostFirewall, ListRules};
pub use foreign::default_drop::DefaultDropChain;
pub use foreign::kube_proxy::EmptyService;
pub use foreign::{commands, refusal, settings};
pub use iptables::interfaces::ListLinks;
pub use iptables::programs::list_legacy_tables;
pub use monitor::admin_rules;
pub use monitor::host::{FirewallChange, FirewallDamage, FirewallMonitor};
pub use monitor::notifications::{NFTABLES_GROUP, concerns_published_ports};
pub use nf_tables::wire::cache::cache_lists;
pub use nftables::features::allow_lists::learned::learned_addresses;
pub use nftables::features::allow_lists::learner::{Answer, Learner};
pub use nftables::features::allow_lists::outer_host::{PASTA_HOST, ROOTLESS_ALLOW_FROM};
pub use nftables::features::allow_lists::presence::{has_allow_lists, is_interface_restricted};
pub use nftables::features::allow_lists::refusal_counts::{
    RefusalCount, add_learned_names, count_refusals, read_counted_refusals,
};
pub use nftables::features::allow_lists::refusals;
pub use nftables::features::allow_lists::state_files::{
    ALLOW_LISTS_DIRECTORY, SavedLists, applied_allow_lists, applied_value, save_applied_value,
};
pub use nftables::ingress::hosts::IngressHost;
pub use nftables::ingress::targets::{IngressPorts, PortTargets};
pub use nftables::ports::HeldPort;
pub use redirection::Redirection;

/// The packet marks by which cnm's accept rules recognise packets. They never choose a route.
pub const ACCEPT_MARKS: [u32; 2] = [foreign::subnet_chain::RESPONSE_MARK, netavark::exemptions::MARK];
