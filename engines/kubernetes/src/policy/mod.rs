//! Enforces NetworkPolicies on this node. The crate `network_policy` translates the API's objects, and
//! `netfilter::policy_table` writes the result to the kernel. [`Enforcer`] connects the two, and answers the plugin.

mod enforcer;
mod sandboxes;

pub use enforcer::{Enforcement, Enforcer, ObjectEvent, Report};
pub use network_policy::{Kind, ObjectName};
