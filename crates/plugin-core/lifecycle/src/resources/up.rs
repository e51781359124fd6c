//! Brings links up, and checks that they are up.

use cni_protocol::Error;
use model::{Change, LinkName, Netns};

use crate::errors::{drift, missing};
use crate::session::Session;

/// Brings a link up. The change is only queued, and reaches the kernel with the session's next netlink batch.
pub(super) fn set(session: &mut Session<'_>, netns: Netns, link: &str) -> Result<(), Error> {
    let index = session.index(netns, link)?;
    session.queue(netns, Change::Up(LinkName::Index(index), true));
    Ok(())
}

/// Brings a host link up if it is down. Unlike [`set`], this sends the change to the kernel before it returns.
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
