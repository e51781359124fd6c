//! Types that describe addresses, routes and policy routing rules, on the host and in sandboxes.

pub(crate) mod policy_rule;
pub(crate) mod route;
pub(crate) mod rule;
pub(crate) mod sandbox;
