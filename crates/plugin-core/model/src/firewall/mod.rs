//! Describes firewall rules independently of the backend (nftables or iptables) that creates them.
//!
//! An *intent* is a goal such as "masquerade this subnet". A rule's *owner* is the network, endpoint, container or
//! subnet for which the rule exists.

pub(crate) mod backend;
pub(crate) mod forwarding;
pub(crate) mod intent;
pub(crate) mod publish;
pub(crate) mod rule_owner;
pub(crate) mod traits;
