//! Logs the watcher's repairs.
//!
//! A runtime calls the DEL of one plugin after another, so a container that is being disconnected looks damaged for a
//! moment. Its repair is harmless, and no reason for a warning. So the log waits until such a DEL would have ended.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use cni_protocol::Error;
use cni_runtime::cache::{Cache, SavedResult};
use model::REPAIR_COUNT_FILE;
use system::file::{self, Access, Durability};
use system::log;
use system::user_namespace::is_rootless_podman;

use super::failures::one_line;

const MAX_NAMES: usize = 5;
/// How long the rest of a DEL may take on a busy host.
pub(super) const LONGEST_DEL: Duration = Duration::from_secs(3);

/// An attachment that the watcher has repaired.
pub(super) struct RepairedAttachment {
    pub(super) saved: SavedResult,
    /// The first difference that CHECK found.
    pub(super) difference: Error,
}

/// The repairs of one round.
pub(super) struct Entry {
    pub(super) repaired: Vec<RepairedAttachment>,
    /// The events before the round, like `after nft changed the firewall`.
    pub(super) causes: Option<String>,
    pub(super) due: Instant,
}

/// The entries that are not logged yet.
#[derive(Default)]
pub(super) struct RepairLog(pub(super) Vec<Entry>);

impl RepairLog {
    /// Logs the entries that are due, without the containers that have been disconnected meanwhile.
    pub(super) fn write_due(&mut self, cache: &Cache) {
        for Entry { mut repaired, causes, .. } in self.0.extract_if(.., |entry| entry.due <= Instant::now()) {
            repaired.retain(|attachment| cache.contains(&attachment.saved));
            let Some(first) = repaired.first() else { continue };

            let networks = BTreeSet::from_iter(repaired.iter().map(|attachment| attachment.saved.id.network.as_str()));
            let mut names = system::message::short_list(&networks, MAX_NAMES);
            if networks.len() > MAX_NAMES {
                names += " networks";
            }
            let causes = causes.map(|causes| format!(" {causes}")).unwrap_or_default();
            let count = repaired.len();
            let difference = one_line(std::slice::from_ref(&first.difference));
            let connections = if count == 1 { "connection" } else { "connections" };
            log::warn(format!("repaired {count} {connections} in {names}{causes}: {difference}"));
            if !is_rootless_podman()
                && let Err(error) = add_to_count(count)
            {
                log::warn(format!("cannot count the repairs in {REPAIR_COUNT_FILE}: {error}"));
            }
        }
    }
}

/// Adds repairs to the number that `overlay-agent` serves as a metric.
fn add_to_count(repairs: usize) -> io::Result<()> {
    let path = Path::new(REPAIR_COUNT_FILE);
    // A missing file is a counter that begins at 0.
    let old = fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<usize>().ok()).unwrap_or_default();
    let new = format!("{}\n", old + repairs);
    file::replace(path, &path.with_extension("new"), new.as_bytes(), Access::Public, Durability::Volatile)
}
