//! The *fast path*: a flowtable, through which the established TCP connections of containers skip routing, conntrack
//! and the firewall.
//!
//! The flowtable is a cache of the firewall's decisions. A thread of a daemon owns its table, so the kernel deletes the
//! table when the daemon ends. The thread also deletes it whenever a decision may have changed, and creates it again
//! later. Nothing is stored, and ADD and DEL do not know of it.

mod decision;
mod firewalls;
mod interfaces;
mod legacy;
mod monitor;
mod owner;
mod table;

pub use decision::{HostKind, Obstacle, State, examine};
pub use owner::FastPath;
