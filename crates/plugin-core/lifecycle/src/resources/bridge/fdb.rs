//! Creates and checks the FDB entries (`bridge fdb`) of bridge ports and VXLAN devices.
//!
//! A *flood entry* has the all-zero MAC address. It makes a VXLAN device send broadcasts and frames with an unknown
//! destination to one remote host.

use std::collections::HashSet;

use cni_protocol::Error;
use model::errno::ENOENT;
use model::{Change, FdbEntry, LinkName, Netns};

use crate::errors::{apply_all, drift, missing};
use crate::session::Session;

/// Adds the FDB `entries` to the host's interface `link`. Existing entries are simply written again, which is cheaper
/// than listing them first.
///
/// With `floods_only_to_listed`, a VXLAN device must flood only to the remote hosts in `entries`. Its other flood
/// entries are deleted.
pub(crate) fn ensure(
    session: &mut Session<'_>,
    link: &str,
    entries: &[FdbEntry],
    floods_only_to_listed: bool,
) -> Result<(), Error> {
    let index = session.index(Netns::Host, link)?;
    // A device that this session has just created has no old flood entries to delete.
    if floods_only_to_listed && !session.has_created(link) {
        delete_other_hosts(session, index, entries)?;
    }
    for entry in entries {
        session.queue(Netns::Host, Change::SetFdb(LinkName::Index(index), *entry));
    }
    Ok(())
}

/// Stops the VXLAN device `index` from flooding to hosts that were removed from the configuration. Deletes each flood
/// entry that is not in `wanted`.
fn delete_other_hosts(session: &mut Session<'_>, index: u32, wanted: &[FdbEntry]) -> Result<(), Error> {
    for entry in session.kernel.fdb(Netns::Host, index)? {
        if entry.floods_to().is_none() || wanted.contains(&entry) {
            continue;
        }
        apply_all(session.kernel, Netns::Host, &[Change::DeleteFdb(LinkName::Index(index), entry)], &[ENOENT])?;
    }
    Ok(())
}

/// Fails if the host's interface `link` lacks one of the FDB `entries`. With `floods_only_to_listed`, also fails if the
/// interface floods to a remote host that is not in `entries`.
pub(crate) fn check(
    session: &mut Session<'_>,
    link: &str,
    entries: &[FdbEntry],
    floods_only_to_listed: bool,
) -> Result<(), Error> {
    let object = |entry: &FdbEntry| format!("forwarding entry {entry} of {link} on the host");
    let index = session.link(Netns::Host, link)?.map_or(0, |link| link.index);
    let listed = session.kernel.fdb(Netns::Host, index)?;
    let existing: HashSet<&FdbEntry> = listed.iter().collect();
    if let Some(lost) = entries.iter().find(|entry| !existing.contains(entry)) {
        return Err(missing(object(lost)));
    }
    match listed.iter().find(|entry| entry.floods_to().is_some() && !entries.contains(entry)) {
        Some(other) if floods_only_to_listed => {
            Err(drift(object(other), "sends broadcasts to a host that is not a peer of this network"))
        }
        Some(_) | None => Ok(()),
    }
}
