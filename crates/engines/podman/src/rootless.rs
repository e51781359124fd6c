//! Checks the new networks of rootless podman, whose network namespace is connected to the host only by pasta.

use cni_protocol::{Code, Error};
use cni_runtime::runtime::is_rootless_podman;
use linux::Linux;
use model::{Kernel, LinkKind, LinkName, Netns};
use networks::new_network::{Driver, NewNetwork};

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

/// Returns why containers cannot use the interface that a new network names. pasta names its device after the host's
/// uplink, so the host's interfaces show which names podman's namespace can have.
pub(crate) fn find_interface_problem(new: &NewNetwork) -> Result<Option<Error>, Error> {
    let Some(name) = new.options.get(new.driver.interface_option()) else { return Ok(None) };
    let link = Linux::open(None)?.link(Netns::Host, &LinkName::Name(name.clone()))?;
    let problem = match (new.driver, link) {
        (Driver::Macvlan, None) => "does not exist",
        (Driver::Bridge, Some(link)) if !matches!(link.kind, LinkKind::Bridge { .. }) => "exists, and is not a bridge",
        _ => return Ok(None),
    };
    Ok(Some(
        Error::config(format!("the interface {name} {problem}")).with_details("choose another one, or leave it out"),
    ))
}
