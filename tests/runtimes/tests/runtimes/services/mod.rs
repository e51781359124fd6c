//! The scenarios for services that Docker and podman 5 share. The tests that run them are in `docker` and `podman5`.

pub(crate) mod client;
pub(crate) mod deployment;
pub(crate) mod host;
pub(crate) mod readiness;
mod traffic;
