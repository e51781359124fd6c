//! Checks unmanaged links: host links, such as a bridge or a VRF, that a network uses but cnm does not create. The
//! administrator must have created them.

use cni_protocol::Error;
use model::Netns;

use crate::errors::{drift, missing};
use crate::session::Session;

/// Fails unless the host has a link of this name and kind. The kind must be checked here, because the kernel would also
/// attach a container's veth to the wrong kind of master, such as a bond.
pub(crate) fn check(session: &mut Session<'_>, name: &str, kind: &str) -> Result<(), Error> {
    let error = match session.link(Netns::Host, name)? {
        Some(link) if link.kind.name() == kind => return Ok(()),
        Some(_) => drift(format!("the interface {name}"), format!("is not a {kind}")),
        None => missing(format!("the {kind} {name}")),
    };
    Err(error.with_details(format!("create a {kind}, or use an existing one; see: ip link show type {kind}")))
}
