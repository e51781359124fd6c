//! `cnm repair --watch`: sleeps on the kernel's notifications, and repairs what other programs have deleted.
//!
//! `events`, `daemons` and `podman_files` find out what may be broken, `round` repairs it, and `failures` has what is
//! tried again. This module decides when.

mod daemons;
mod events;
mod failures;
mod podman_files;
mod round;

use std::convert::Infallible;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cni::Error;
use libcni::runtime::Runtime;
use system::daemon::{UPGRADE_INTERVAL, watch_binary};
use system::log;

use daemons::Daemons;
use events::{Extent, Monitors, Suspicion};
use failures::Failures;
use podman_files::PodmanFiles;
use round::Round;

/// A repair waits until no notification has come for this time: programs change the firewall in several steps.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// It does not wait longer than this.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// The pause after a repair. It limits the work against a program that deletes the rules again and again.
const PAUSE_AFTER_REPAIR: Duration = Duration::from_secs(1);
/// How often one container of each network is checked. The legacy iptables sends no notifications.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often all containers are checked.
const FULL_INTERVAL: Duration = Duration::from_secs(600);

/// Watches the network with this name, or all networks, until the process is ended.
///
/// # Errors
/// If the kernel's notifications cannot be read.
pub fn watch(runtime: &Runtime, network: Option<&str>) -> Result<Infallible, Error> {
    let failed = |error| Error::internal(format!("cannot read the kernel's notifications: {error}"));
    let mut monitors = Monitors::open().map_err(failed)?;
    let (upgrade, upgrades) = mpsc::channel();
    watch_binary(move |binary| drop(upgrade.send(binary)));

    let mut is_first_round = true;
    let mut schedule = Schedule::new();
    let mut suspicion = Suspicion::default();
    let mut failures = Failures::default();
    let mut daemons = Daemons::new();
    let mut podman_files = PodmanFiles::new();
    loop {
        let timeout = schedule.next_round(&failures).saturating_duration_since(Instant::now());
        let has_event = monitors.wait(timeout.min(UPGRADE_INTERVAL), &mut suspicion).map_err(failed)?;
        if daemons.check(&mut suspicion) | podman_files.check(&mut suspicion) | has_event {
            schedule.note_event();
        }
        if let Ok(binary) = upgrades.try_recv() {
            log::error(format!("cannot execute the new binary: {}", binary.execute(&[])));
        }
        if Instant::now() < schedule.next_round(&failures) {
            continue;
        }

        let mut suspicion = std::mem::take(&mut suspicion);
        suspicion.extent = suspicion.extent.max(schedule.begin_round());
        suspicion.look_up_links();
        if suspicion.has_improved {
            failures.hurry();
        }
        let has_retry = failures.next_retry().is_some_and(|time| time <= Instant::now());
        if suspicion.is_empty() && !has_retry {
            continue;
        }

        let start = Instant::now();
        match (Round { runtime: runtime.batched(), network, suspicion, failures: &mut failures }).run() {
            Ok(true) => {
                schedule.not_before = start + PAUSE_AFTER_REPAIR;
                daemons.note_repair();
            }
            Ok(false) => {}
            Err(error) => {
                log::error(format!("{error}; trying again in {SAMPLE_INTERVAL:?}"));
                failures = Failures::default();
                schedule.next_full = start + SAMPLE_INTERVAL;
            }
        }
        // Not earlier: the first round repairs damage without knowing its cause.
        if std::mem::take(&mut is_first_round) {
            log::info(format!("cnm {} is watching the firewall and the links of this host", cni::OWN_VERSION));
        }
    }
}

/// When the next round begins.
struct Schedule {
    /// The times of the first and the last notification since the last round.
    events: Option<(Instant, Instant)>,
    next_sample: Instant,
    next_full: Instant,
    not_before: Instant,
}

impl Schedule {
    /// All containers are checked at once: the watcher has missed what happened before its start.
    fn new() -> Self {
        let now = Instant::now();
        Self { events: None, next_sample: now, next_full: now, not_before: now }
    }

    fn note_event(&mut self) {
        let now = Instant::now();
        self.events = Some((self.events.map_or(now, |(first, _)| first), now));
    }

    fn next_round(&self, failures: &Failures) -> Instant {
        let periodic = self.next_sample.min(self.next_full);
        let time = match self.events {
            Some((first, last)) => (last + QUIET_TIME).min(first + LONGEST_DELAY),
            None => failures.next_retry().map_or(periodic, |retry| retry.min(periodic)),
        };
        time.max(self.not_before)
    }

    /// Returns the periodic check that is due.
    fn begin_round(&mut self) -> Extent {
        let now = Instant::now();
        self.events = None;
        if now >= self.next_full {
            (self.next_sample, self.next_full) = (now + SAMPLE_INTERVAL, now + FULL_INTERVAL);
            Extent::All
        } else if now >= self.next_sample {
            self.next_sample = now + SAMPLE_INTERVAL;
            Extent::Sample
        } else {
            Extent::None
        }
    }
}
