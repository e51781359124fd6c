//! Sets up and checks the routing that a plugin has described: routes, policy routing rules, VRFs and IP forwarding.

pub(crate) mod ip_forwarding;
pub(crate) mod route;
pub(crate) mod routing_block;
pub(crate) mod rule;
pub(crate) mod source_routing;
pub(crate) mod unreachable;
pub(crate) mod vrf;
