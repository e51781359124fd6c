//! Adds and checks permanent neighbour (ARP and NDP) entries on a host link, like `ip neigh replace … nud permanent`.

use std::collections::HashSet;

use cni_protocol::Error;
use model::{Change, LinkName, Neighbour, Netns};

use crate::errors::missing;
use crate::session::Session;

/// Queues the changes that add `entries` to the host link `link`. They take effect when the session is flushed.
pub(crate) fn ensure(session: &mut Session<'_>, link: &str, entries: &[Neighbour]) -> Result<(), Error> {
    let index = session.index(Netns::Host, link)?;
    for entry in entries {
        session.queue(Netns::Host, Change::SetNeighbour(LinkName::Index(index), *entry));
    }
    Ok(())
}

/// Fails if the host link `link` lacks one of `entries`. Additional entries are allowed.
pub(crate) fn check(session: &mut Session<'_>, link: &str, entries: &[Neighbour]) -> Result<(), Error> {
    let index = session.link(Netns::Host, link)?.map_or(0, |link| link.index);
    let actual: HashSet<Neighbour> = session.kernel.neighbours(Netns::Host, index)?.into_iter().collect();
    match entries.iter().find(|entry| !actual.contains(entry)) {
        Some(lost) => {
            Err(missing(format!("neighbour {} (MAC address {}) on the host's interface {link}", lost.ip, lost.mac)))
        }
        None => Ok(()),
    }
}
