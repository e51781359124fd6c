//! Tracks which container engines have an overlay on this host.

pub mod multi_engine;
pub mod podman_copies;
