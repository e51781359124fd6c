//! Sets and checks the flags of bridge ports, such as hairpin mode and isolation (`bridge link set`).

use cni_protocol::Error;
use model::{Change, LinkName, Netns, PortFlags};

use crate::errors::drift;
use crate::session::Session;

fn flags_of(session: &mut Session<'_>, link: &str) -> Result<Option<PortFlags>, Error> {
    Ok(session.link(Netns::Host, link)?.and_then(|link| link.port))
}

pub(crate) fn set(session: &mut Session<'_>, link: &str, flags: PortFlags) -> Result<(), Error> {
    let index = session.index(Netns::Host, link)?;
    session.queue(Netns::Host, Change::Port(LinkName::Index(index), flags));
    Ok(())
}

/// Queues a change that turns on the flag `isolated` of the bridge port `link`, and keeps its other flags.
pub(crate) fn isolate(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    let flags = flags_of(session, link)?.unwrap_or_default();
    set(session, link, PortFlags { isolated: true, ..flags })
}

/// Sets the flags of the bridge port `link`, if they differ from `flags`.
pub(crate) fn ensure(session: &mut Session<'_>, link: &str, flags: PortFlags) -> Result<(), Error> {
    let actual = flags_of(session, link)?.unwrap_or_default();
    // Never turn hairpin mode off: the administrator or a later plugin may have turned it on.
    let flags = PortFlags { hairpin: actual.hairpin || flags.hairpin, ..flags };
    if actual == flags {
        return Ok(());
    }
    set(session, link, flags)?;
    session.flush()
}

pub(crate) fn check(session: &mut Session<'_>, link: &str, flags: PortFlags) -> Result<(), Error> {
    let actual = flags_of(session, link)?.unwrap_or_default();
    // Accept `isolated` and `hairpin` even if `flags` does not ask for them: a later plugin may have turned them on.
    let actual =
        PortFlags { isolated: actual.isolated && flags.isolated, hairpin: actual.hairpin && flags.hairpin, ..actual };
    if actual == flags {
        return Ok(());
    }
    Err(drift(format!("bridge port {link} on the host"), format!("has {actual}; wanted: {flags}")))
}

pub(crate) fn check_isolated(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    if flags_of(session, link)?.is_some_and(|port| port.isolated) {
        return Ok(());
    }
    Err(drift(format!("bridge port {link} on the host"), "is not isolated"))
}
