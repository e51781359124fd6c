//! One module per firewall feature, such as masquerading.

pub(crate) mod allow_lists;
pub(crate) mod forward_filter;
pub(crate) mod gateway_mode;
pub(crate) mod ingress_policy;
pub(crate) mod isolation;
pub(crate) mod masquerade;
pub(crate) mod overlay;
pub(crate) mod router_advertisements;
pub(crate) mod spoof_check;
