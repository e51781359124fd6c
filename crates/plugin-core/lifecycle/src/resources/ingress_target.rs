//! Manages the NAT rules with which a container accepts connections from an overlay's routing mesh.
//!
//! Suppose that a client connects to host A, and the container is on host B. Host A forwards the connection by NAT, so
//! host B must send the replies back through host A. This works as follows:
//!
//! 1. Host A sends the connection to an ingress address, such as 240.16.0.1. Only host A uses that address.
//! 2. DNAT rules in the sandbox translate the ingress address to the container's real address. These are the rules that
//!    this module manages.
//! 3. The container's replies have the ingress address as their source. From this source, host B knows that they must
//!    go to host A.
//!
//! See `docs/design/ingress.md`.

use cni_protocol::Error;
use model::{AttachmentId, IngressTarget, Kernel};

use crate::errors::missing;
use crate::session::Session;

pub(super) fn check(session: &mut Session<'_>, target: &IngressTarget) -> Result<(), Error> {
    if session.kernel.has_ingress_target(target)? {
        return Ok(());
    }
    Err(missing(format!("DNAT rule that forwards `ingress` traffic to {} in the sandbox", target.link)))
}

/// Deletes the DNAT rules with which the container accepts the routing mesh's connections on the interface
/// `attachment.ifname`. The kernel does not delete these rules when the interface is deleted.
pub(crate) fn delete(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    // An empty list of addresses deletes the rules.
    Ok(kernel.set_ingress_target(&IngressTarget { link: attachment.ifname.clone(), addresses: Vec::new() })?)
}
