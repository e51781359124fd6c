//! Resources for routing: routes, policy rules, VRFs and IP forwarding.

pub(crate) mod ip_forwarding;
pub(crate) mod route;
pub(crate) mod rule;
pub(crate) mod source_routing;
pub(crate) mod unreachable;
pub(crate) mod vrf;
