//! The nftables tables of a Kubernetes node: `inet cnm-pods` for the pod network, and `inet cnm-policy` for
//! NetworkPolicies.

pub mod pod_table;
pub mod policy_table;
