//! Brings links up, and checks that they are up.

use cni::Error;
use model::{Change, LinkName, Netns};

use crate::errors::{drift, missing};
use crate::session::Session;

/// Queues the change that sets a link up.
pub(super) fn set(session: &mut Session<'_>, netns: Netns, link: &str) -> Result<(), Error> {
    let index = session.index(netns, link)?;
    session.queue(netns, Change::Up(LinkName::Index(index), true));
    Ok(())
}

/// Sets a host link up at once, unless it is up already.
pub(super) fn ensure(session: &mut Session<'_>, link: &str) -> Result<(), Error> {
    if session.link(Netns::Host, link)?.is_some_and(|link| link.up) {
        return Ok(());
    }
    set(session, Netns::Host, link)?;
    session.flush()
}

pub(super) fn check(session: &mut Session<'_>, netns: Netns, link: &str) -> Result<(), Error> {
    let object = format!("link {link} {netns}");
    match session.link(netns, link)? {
        None => Err(missing(object)),
        Some(link) if !link.up => Err(drift(object, "is down")),
        Some(_) => Ok(()),
    }
}
