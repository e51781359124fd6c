//! Refuses overlays for rootless podman, which runs drivers in a network namespace that other hosts cannot reach.

use cni_protocol::{Code, Error};
use cni_runtime::runtime::is_rootless_podman;
use networks::new_network::Driver;

/// Fails if rootless podman uses the driver `overlay`, which needs root privileges.
pub(crate) fn refuse_rootless_overlay(driver: Driver) -> Result<(), Error> {
    if driver != Driver::Overlay || !is_rootless_podman() {
        return Ok(());
    }
    let msg = "an overlay network needs podman with root privileges: rootless podman runs in its own network \
               namespace, which other hosts cannot reach";
    Err(Error::new(Code::InvalidEnvironment, msg)
        .with_details("create the network and its containers as root: sudo podman network create -d overlay …"))
}
