//! Decides how a container with several networks is reached, and where its own connections go.
//!
//! | module | job |
//! |---|---|
//! | `attachment` | what the decision needs to know about one of the container's networks |
//! | `plan` | the decision, as a pure function |
//! | `container` | reads a container, compares it with its plan, and applies the plan |
//! | `response_routes` | the routing rules that send responses back by the network of their request |
//! | `unusable_entries` | the entries of allow-lists that cannot work under a plan |
//!
//! `docs/design/several-networks.md` gives the reasons.

mod attachment;
mod container;
mod path_mtu;
mod plan;
mod response_routes;
#[cfg(test)]
mod tests;
mod unusable_entries;

pub use container::{Comparison, Container, MisdirectedPorts, group_by_container};
pub use plan::Ranking;
pub use unusable_entries::check_internal_network;
