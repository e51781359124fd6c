//! Translates Kubernetes NetworkPolicies, pods and namespaces into the [`Ruleset`](model::pod_policy::Ruleset) of one
//! node. This crate does no I/O: it knows neither the kernel nor a client of the API.
//!
//! The ruleset is a function of the [`Cluster`] alone. [`Translator`] keeps the previous result, so that the change of
//! one pod does not need a pass over all pods.

#![forbid(unsafe_code)]

mod cluster;
mod group;
mod pod;
mod policy;
mod ranges;
mod translator;

pub use cluster::{Cluster, Kind, Sandbox};
pub use pod::{ObjectName, PodId};
pub use translator::Translator;
