//! The checks that the plugins `loopback` and `none` make in the sandbox.
//!
//! Both plugins only bring up `lo`. In ADD, `loopback` requires that `lo` has only loopback addresses. In CHECK, `none`
//! requires that `lo` is the only link that is up.

use cni_protocol::Error;
use model::{ALL_LINKS, Netns};

use crate::errors::{drift, missing};
use crate::session::Session;

/// Fails if the sandbox's `lo` has a non-loopback address. The reference plugin `loopback` makes the same check.
pub(super) fn refuse_other_addresses(session: &mut Session<'_>) -> Result<(), Error> {
    session.flush()?;
    let lo = session.link(Netns::Sandbox, "lo")?.unwrap_or_default();
    for address in session.kernel.addresses(Netns::Sandbox, lo.index)? {
        if !address.addr().is_loopback() {
            return Err(Error::config(format!(
                "loopback interface found with non-loopback address \"{}\"",
                address.addr()
            ))
            .with_details(format!("run in the container's network namespace: ip address del {address} dev lo")));
        }
    }
    Ok(())
}

/// Checks that the sandbox has no link but `lo`. Links that are down do not count, because tunnel modules add a
/// fallback device, such as `tunl0`, to every namespace.
pub(super) fn check_only_loopback(session: &mut Session<'_>) -> Result<(), Error> {
    let links = session.kernel.links(Netns::Sandbox, ALL_LINKS)?;
    if let Some(link) = links.iter().find(|link| link.name != "lo" && link.up) {
        return Err(drift(format!("link {} in the sandbox", link.name), "is up, but this network allows only lo"));
    }
    let lo = session.kernel.link_named(Netns::Sandbox, "lo")?;
    lo.map(drop).ok_or_else(|| missing("link lo in the sandbox"))
}
