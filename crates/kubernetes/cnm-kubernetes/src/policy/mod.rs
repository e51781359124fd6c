//! Enforces NetworkPolicies on this node.
//!
//! The crate `network_policy` computes firewall rules from the Kubernetes objects, and `pod_tables::policy_table`
//! writes them to the kernel. [`Enforcer`] connects the two. It also responds to the CNI plugin, which waits during ADD
//! until a new pod has its rules.

mod enforcer;
mod gap;
mod sandboxes;
mod veth_filters;

pub use enforcer::{Enforcement, Enforcer, ObjectEvent, Report};
pub use network_policy::{CLAIMS_ANNOTATION, Claim, Kind, NodeClaims, ObjectName};
