//! NetworkPolicies on real kernels, with pods that the real `ptp` has connected. The tests play the Kubernetes API.

mod claims;
mod cluster;
mod daemon;
mod flush;
mod gaps;
mod generator;
mod index;
mod outside;
mod packets;
mod pods;
mod probes;
mod seeded;
mod shop;
mod specification;
mod table;
mod translation;
mod vm;
