//! The firewall features that only describe their sets, chains and rules. `ruleset` creates and deletes these objects.

pub(crate) mod forward_filter;
pub(crate) mod gateway_mode;
pub(crate) mod ingress_policy;
pub(crate) mod isolation;
pub(crate) mod masquerade;
pub(crate) mod overlay;
pub(crate) mod router_advertisements;
pub(crate) mod spoof_check;
