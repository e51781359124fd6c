//! Translates Kubernetes NetworkPolicies, pods and namespaces into the [`Ruleset`](model::pod_policy::Ruleset) of one
//! node. This crate does no I/O: it talks neither to the kernel nor to the Kubernetes API.
//!
//! The only input is a [`Cluster`], which holds what the node knows about these objects. [`Translator`] keeps the
//! previous ruleset and updates it, so that a change to one pod does not require a pass over all pods.

#![forbid(unsafe_code)]

mod announcer;
mod claim;
mod cluster;
mod evaluator;
mod group;
mod index;
mod pod;
mod policy;
mod ranges;
mod translator;

pub use announcer::Announcer;
pub use claim::{CLAIMS_ANNOTATION, Claim, NodeClaims};
pub use cluster::{Cluster, Kind, Sandbox};
pub use evaluator::Evaluator;
pub use pod::{ObjectName, PodId};
pub use translator::Translator;
