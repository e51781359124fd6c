//! Keeps track of the overlay configurations that `cnm`, podman and Docker store on this host. Each of these programs
//! stores its own configuration, even if they all use the same overlay.

pub mod multi_engine;
pub mod podman_copies;
