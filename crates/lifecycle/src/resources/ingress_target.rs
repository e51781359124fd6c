//! Manages the NAT rules with which a container accepts connections from an overlay's routing mesh.
//!
//! A host that forwards such a connection sends it to an *ingress address*, its own stand-in address for the remote
//! container. Rules in the container's namespace redirect these packets to the container's real address.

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
    Err(missing(format!("redirection of ingress addresses to {} in the sandbox", target.link)))
}

/// Deletes the sandbox's routing mesh rules for the endpoint's link. The kernel does not delete them with the link.
pub(crate) fn delete(kernel: &mut dyn Kernel, owner: &Owner) -> Result<(), Error> {
    if kernel.has_sandbox() {
        kernel.set_ingress_target(&IngressTarget { link: owner.ifname.clone(), addresses: Vec::new() })?;
    }
    Ok(())
}
