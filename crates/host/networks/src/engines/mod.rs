//! Keeps track of the overlay configurations that `cnm`, podman and Docker store on this host, and of the names of
//! Docker's containers.

pub mod docker_names;
pub mod multi_engine;
pub mod podman_copies;
