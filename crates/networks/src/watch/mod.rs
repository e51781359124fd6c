//! `cnm repair --watch`: sleeps on the kernel's notifications, and repairs what other programs have deleted.
//!
//! `events` and `polled` find out what may be broken, `schedule` decides when `round` repairs it, and `failures` has
//! what is tried again.

mod events;
mod failures;
mod foreign_rules;
mod polled;
mod round;
mod schedule;

use std::convert::Infallible;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cni::Error;
use libcni::runtime::Runtime;
use system::daemon::{UPGRADE_INTERVAL, watch_binary};
use system::{lock, log};

use crate::repair::host;
use events::{Event, Monitors, Suspicion};
use failures::Failures;
use round::{Known, Round};
use schedule::{SAMPLE_INTERVAL, Schedule};

/// A container whose lock is taken keeps the others waiting only this long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an ADD may take. Damage can hit a container that has no saved result yet.
const LONGEST_ADD: Duration = Duration::from_secs(300);

/// Watches the network with this name, or all networks, until the process is ended.
///
/// # Errors
/// If the kernel's notifications cannot be read.
pub fn watch(runtime: &Runtime, network: Option<&str>) -> Result<Infallible, Error> {
    let failed = |error| Error::internal(format!("cannot read the kernel's notifications: {error}"));
    let mut monitors = Monitors::open().map_err(failed)?;
    let polled = polled::start(runtime.clone()).map_err(failed)?;
    let (upgrade, upgrades) = mpsc::channel();
    watch_binary(move |binary| drop(upgrade.send(binary)));
    lock::set_timeout(LOCK_TIMEOUT);

    let mut schedule = Schedule::new(Instant::now());
    let mut suspicion = Suspicion::default();
    let mut failures = Failures::default();
    let mut known = Known::default();
    let mut last_damage: Option<Instant> = None;
    let mut is_first_round = true;
    loop {
        let timeout = schedule.next_round(failures.next_retry()).saturating_duration_since(Instant::now());
        let events = monitors.wait(timeout.min(UPGRADE_INTERVAL)).map_err(failed)?.into_iter().chain(polled.try_iter());
        let may_be_hit = last_damage.is_some_and(|time| time.elapsed() < LONGEST_ADD);
        let events = events.filter(|event| may_be_hit || !matches!(event, Event::SavedResults));
        events.filter_map(|event| suspicion.add(event)).for_each(|kind| schedule.note_event(kind, Instant::now()));
        if let Ok(binary) = upgrades.try_recv() {
            log::error(format!("cannot execute the new binary: {}", binary.execute(&[])));
        }
        let start = Instant::now();
        if start < schedule.next_round(failures.next_retry()) {
            continue;
        }

        let mut suspicion = std::mem::take(&mut suspicion);
        last_damage = last_damage.max(suspicion.has_damage().then_some(start));
        suspicion.extent = suspicion.extent.max(schedule.begin_round(start));
        suspicion.has_firewall_changed |= is_first_round;
        if suspicion.has_improved {
            failures.hurry();
        }
        if network.is_none() && (suspicion.has_improved || is_first_round) {
            match host::accept_advertisements() {
                Ok(changes) => changes.into_iter().for_each(log::info),
                Err(error) => log::error(format!("cannot let new uplinks accept router advertisements: {error}")),
            }
        }
        let has_retry = failures.next_retry().is_some_and(|time| time <= Instant::now());
        if !(suspicion.has_damage() || suspicion.has_podman_changed || suspicion.has_new_results || has_retry) {
            schedule.end_round(start, start, None);
            continue;
        }

        suspicion.has_new_results = may_be_hit;
        let outcome = Round { runtime: runtime.batched(), network, suspicion, failures: &mut failures }.run(&mut known);
        schedule.end_round(start, Instant::now(), Some(outcome == Ok(true)));
        if let Err(error) = outcome {
            log::error(format!("{error}; trying again in {SAMPLE_INTERVAL:?}"));
            failures = Failures::default();
            schedule.next_full = start + SAMPLE_INTERVAL;
        }
        // Not earlier: the first round repairs damage without knowing its cause.
        if std::mem::take(&mut is_first_round) {
            log::info(format!("cnm {} is watching the firewall and the links of this host", cni::OWN_VERSION));
        }
    }
}
