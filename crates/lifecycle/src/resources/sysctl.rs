//! Writes and checks sysctls.

use cni::Error;
use model::{Change, LinkName, Netns, Sysctl};

use crate::errors::drift;
use crate::session::Session;

/// Writes a sysctl of a new link. It is not read first, because no other program can have set it.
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

/// Enables IPv6 on a link and on lo where it is disabled. Reading the state by netlink first costs less than writing a
/// file below `/proc/sys`, for which the kernel searches the links of all namespaces.
pub(super) fn enable_ipv6(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    for name in ["lo", link] {
        let link = session.kernel.link(Netns::Sandbox, &LinkName::Name(name.to_owned()))?;
        if link.is_some_and(|link| link.ipv6_off) {
            let key = format!("net/ipv6/conf/{name}/disable_ipv6");
            session.write_sysctl(&Sysctl::optional(Netns::Sandbox, &key, "0"))?;
        }
    }
    Ok(())
}

pub(super) fn ensure(session: &mut Session<'_>, sysctl: &Sysctl) -> Result<(), Error> {
    let actual = session.kernel.sysctl(sysctl.netns, &sysctl.key)?;
    if actual.as_deref() == Some(sysctl.value.as_str()) || (actual.is_none() && sysctl.optional) {
        return Ok(());
    }
    session.write_sysctl(sysctl)
}

pub(super) fn check(session: &mut Session<'_>, sysctl: &Sysctl) -> Result<(), Error> {
    let actual = session.kernel.sysctl(Netns::Host, &sysctl.key)?;
    match actual {
        Some(actual) if actual != sysctl.value => {
            Err(drift(format!("sysctl {} on the host", sysctl.key), format!("is {actual}, not {}", sysctl.value)))
        }
        Some(_) | None => Ok(()),
    }
}
