//! Sets and checks the flags of bridge ports, such as hairpin mode and isolation (`bridge link set`).

use cni::Error;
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

pub(crate) fn isolate(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    let flags = flags_of(session, link)?.unwrap_or_default();
    set(session, link, PortFlags { isolated: true, ..flags })
}

/// Sets the flags of the bridge port `link`, if they differ from `flags`.
pub(crate) fn ensure(session: &mut Session<'_>, link: &str, flags: PortFlags) -> Result<(), Error> {
    let actual = flags_of(session, link)?.unwrap_or_default();
    // COMPAT(0.1.0-beta): never turn hairpin mode off. In `vxlan-overlay`, the mode is on by default, but only ADD
    // applies that default, because containers of 0.1.0-beta may lack the mode. So during REPAIR, `flags.hairpin` can
    // be false for a port on which ADD has turned hairpin mode on.
    let flags = PortFlags { hairpin: actual.hairpin || flags.hairpin, ..flags };
    if actual == flags {
        return Ok(());
    }
    set(session, link, flags)?;
    session.flush()
}

pub(crate) fn check(session: &mut Session<'_>, link: &str, flags: PortFlags) -> Result<(), Error> {
    let actual = flags_of(session, link)?.unwrap_or_default();
    // Ignore two flags if they are on although `flags` does not ask for them:
    // - `isolated`: a chained plugin may have set it.
    // - `hairpin`: `vxlan-overlay` enables it by default during ADD, but does not require it during CHECK.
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
