//! Writes and checks sysctls, on the host and in the sandbox.

use cni_protocol::Error;
use model::{Change, LinkName, Netns, Sysctl};

use crate::errors::drift;
use crate::session::Session;

/// Applies the session's queued changes, and then writes a sysctl of a link that was just created.
///
/// Unlike [`ensure`], this function does not read the current value first, because no other program can have set a
/// sysctl of the new link.
pub(super) fn write(session: &mut Session<'_>, sysctl: &Sysctl) -> Result<(), Error> {
    session.flush()?;
    session.write_sysctl(sysctl)
}

/// Enables `arp_notify` by netlink, which costs less than writing a file below `/proc/sys`.
pub(super) fn enable_arp_notify(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    let index = session.index(Netns::Sandbox, link)?;
    session.queue(Netns::Sandbox, Change::ArpNotify(LinkName::Index(index), true));
    Ok(())
}

/// Enables IPv6 on the container's interfaces `link` and `lo`.
///
/// Writing a sysctl in a container's namespace is slow on a host with many containers, because the kernel searches a
/// list of all network namespaces. So this function first asks by netlink whether IPv6 is disabled, and writes
/// `disable_ipv6` only if necessary.
pub(super) fn enable_ipv6(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    for name in ["lo", link] {
        let link = session.kernel.link_named(Netns::Sandbox, name)?;
        if link.is_some_and(|link| link.ipv6_off) {
            let key = format!("net/ipv6/conf/{name}/disable_ipv6");
            session.write_sysctl(&Sysctl::optional(Netns::Sandbox, &key, "0"))?;
        }
    }
    Ok(())
}

/// Writes a sysctl unless it already has the value. Skips an optional sysctl that does not exist.
pub(super) fn ensure(session: &mut Session<'_>, sysctl: &Sysctl) -> Result<(), Error> {
    let actual = session.kernel.sysctl(sysctl.netns, &sysctl.key)?;
    if actual.as_deref() == Some(sysctl.value.as_str()) || (actual.is_none() && sysctl.optional) {
        return Ok(());
    }
    session.write_sysctl(sysctl)
}

/// Fails if a sysctl of the host has the wrong value. A sysctl that does not exist is not an error.
pub(super) fn check(session: &mut Session<'_>, sysctl: &Sysctl) -> Result<(), Error> {
    let actual = session.kernel.sysctl(Netns::Host, &sysctl.key)?;
    match actual {
        Some(actual) if actual != sysctl.value => {
            Err(drift(format!("sysctl {} on the host", sysctl.key), format!("is {actual}, not {}", sysctl.value)))
        }
        Some(_) | None => Ok(()),
    }
}
