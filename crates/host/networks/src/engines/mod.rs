//! Keeps track of the overlay configurations that `cnm`, podman and Docker store on this host, and finds podman's
//! processes.

pub mod conmon;
pub mod multi_engine;
pub mod podman_copies;
