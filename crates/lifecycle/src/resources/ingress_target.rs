//! Manages the NAT rules with which a container accepts connections from an overlay's routing mesh.
//!
//! The routing mesh publishes a container's port on every host. A host forwards connections to a remote container by an
//! *ingress address*: a stand-in for the container that no other host uses, so that replies can return through that
//! host. Rules in the container's namespace redirect the stand-in to the container's real address.

use cni::Error;
use model::{IngressTarget, Kernel, Owner};

use crate::errors::missing;
use crate::session::Session;

pub(super) fn create(session: &mut Session<'_>, target: &IngressTarget) -> Result<(), Error> {
    Ok(session.kernel.set_ingress_target(target)?)
}

pub(super) fn check(session: &mut Session<'_>, target: &IngressTarget) -> Result<(), Error> {
    if session.kernel.has_ingress_target(target)? {
        return Ok(());
    }
    Err(missing(format!("DNAT rule that forwards `ingress` traffic to {} in the sandbox", target.link)))
}

/// Deletes the sandbox's routing mesh rules for the endpoint's link. The kernel does not delete them with the link.
pub(crate) fn delete(kernel: &mut dyn Kernel, owner: &Owner) -> Result<(), Error> {
    if kernel.has_sandbox() {
        kernel.set_ingress_target(&IngressTarget { link: owner.ifname.clone(), addresses: Vec::new() })?;
    }
    Ok(())
}
