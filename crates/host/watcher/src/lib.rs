//! The main loop of `cnm repair --watch` (the watcher). It waits for kernel notifications, and restores the firewall
//! rules and links that other programs have deleted.
//!
//! The watcher works in *rounds*; a round is one pass of checks and repairs. The submodules divide the work:
//!
//! - `events` reads netlink notifications, and sums up what may be broken.
//! - `polled` detects what netlink does not report, such as changed files and killed daemons.
//! - `schedule` decides when the next round begins.
//! - `round` checks and repairs the containers.
//! - `failures` tracks the repairs that must be retried.
//! - `foreign_rules` decides which stale rules to leave to other projects' plugins.
//!
//! Independently of the rounds, `health` follows the health checks of Docker and podman.

mod events;
mod failures;
mod foreign_rules;
mod health;
mod polled;
mod repair_log;
mod round;
mod sandbox_monitor;
mod schedule;

use std::fs::File;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::Tracker;
use cni_runtime::runtime::Runtime;
use fast_path::{FastPath, HostKind};
use model::Problem;
use netfilter::admin_rules::{AdminRulesRecorder, describe_loss};
use system::daemon::{UPGRADE_INTERVAL, watch_binary};
use system::{lock, log, process};

use events::{CheckScope, Event, EventSummary, Monitors};
use failures::{Failures, RepairTarget};
use networks::repair::host;
use repair_log::RepairLog;
use round::Round;
use schedule::{RoundOutcome, Schedule};

/// How long the watcher waits for a lock. It is short, so that one locked container does not delay the repair of other
/// containers for long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest expected duration of an ADD.
///
/// The watcher learns of a container only after ADD, when the runtime saves the CNI result in a file. If another
/// program deletes rules or links during an ADD, the next check therefore misses that container. To catch it, the
/// watcher also checks each newly connected container for this long after a deletion.
const LONGEST_ADD: Duration = Duration::from_secs(300);

/// Watches the network with this name, or all networks, until the process is ended.
pub fn watch(runtime: &Runtime, network: Option<&str>) -> Result<!, Error> {
    let mut monitors = Monitors::open().map_err(|error| {
        Error::internal(format!("cannot subscribe to netlink notifications of the host's links and routes: {error}"))
            .with_details("run `cnm repair --watch` as root on the host, and allow cnm to open netlink sockets")
    })?;
    let polled_events =
        polled::start(runtime.clone()).map_err(start_error("thread that watches cnm's files and daemons"))?;
    let (binary_sender, new_binaries) = mpsc::channel();
    watch_binary(move |binary| drop(binary_sender.send(binary)));
    lock::set_timeout(LOCK_TIMEOUT);
    process::end_on_signals_as_init();

    // The watcher of a single network runs in cnm's pod, whose daemon has the fast path.
    let _fast_path = if network.is_none() {
        health::start(runtime).map_err(start_error("threads that follow the health checks"))?;
        Some(FastPath::start(HostKind::Other).map_err(start_error("thread of the fast path"))?)
    } else {
        None
    };

    let mut watcher = Watcher::new(runtime, network);
    loop {
        let timeout = watcher.next_round().saturating_duration_since(Instant::now());
        // A netlink notification interrupts this wait, but a changed file, a killed daemon or an upgraded `cnm` binary
        // does not. To notice those soon, wait for at most `UPGRADE_INTERVAL` (a second).
        let kernel_events = wait_for_kernel(&mut monitors, timeout.min(UPGRADE_INTERVAL))?;
        watcher.record_events(kernel_events.into_iter().chain(polled_events.try_iter()));
        if monitors.watches_firewall() {
            watcher.record_admin_rules();
        }

        if let Ok(binary) = new_binaries.try_recv() {
            // cnm was upgraded. `execute` replaces this process, and returns only if that fails.
            let error = binary.execute(&[]);
            log::error(format!(
                "cannot execute the upgraded cnm binary: {error}; the previous version keeps running until you restart \
                 it: systemctl restart cnm-repair"
            ));
        }

        // Recording an event may have waited for the kernel, for example until it had deleted a whole bridge. Add the
        // notifications that have arrived meanwhile, so that one round sees all of that change.
        if Instant::now() >= watcher.next_round() {
            watcher.record_events(wait_for_kernel(&mut monitors, Duration::ZERO)?.into_iter());
        }
        let now = Instant::now();
        if now >= watcher.next_round() {
            watcher.run_round(now, &mut monitors);
        }
        watcher.log.write_due(&runtime.cache);
    }
}

fn start_error(threads: &str) -> impl FnOnce(io::Error) -> Error {
    move |error| {
        Error::internal(format!("cannot start the {threads}: {error}"))
            .with_details("check the free memory and the task limit (TasksMax of cnm-repair.service)")
    }
}

fn wait_for_kernel(monitors: &mut Monitors, timeout: Duration) -> Result<Vec<Event>, Error> {
    monitors.wait(timeout).map_err(|error| {
        Error::internal(format!("cannot read netlink notifications of link and firewall changes: {error}"))
            .with_details("start `cnm repair --watch` again; if it runs as cnm-repair.service, systemd restarts it")
    })
}

/// The state that the watcher keeps from one round to the next.
struct Watcher<'a> {
    runtime: &'a Runtime,
    /// The name of the watched network, or `None` to watch all networks.
    network: Option<&'a str>,
    /// The lock that shows the drivers that health checks are followed. `None` if only one network is watched.
    presence: Option<File>,
    schedule: Schedule,
    /// What the events since the last check may have broken.
    summary: EventSummary,
    failures: Failures,
    log: RepairLog,
    admin_rules: AdminRulesRecorder,
    /// What was last logged about `admin_rules`, as long as it holds.
    admin_rules_message: Option<String>,
    /// The saved results as of the last round, by which the next round recognises new and reconnected containers.
    saved_results: Tracker,
    /// The start time of the last round that had to handle a sign of damage, such as a deleted rule or link.
    last_damage: Option<Instant>,
    /// Whether the watcher checks each newly connected container. It does so until [`LONGEST_ADD`] has passed since
    /// `last_damage`.
    checks_new_results: bool,
    is_first_round: bool,
}

impl<'a> Watcher<'a> {
    fn new(runtime: &'a Runtime, network: Option<&'a str>) -> Self {
        Self {
            runtime,
            network,
            presence: None,
            schedule: Schedule::new(Instant::now()),
            summary: EventSummary::default(),
            failures: Failures::default(),
            log: RepairLog::default(),
            admin_rules: AdminRulesRecorder::default(),
            admin_rules_message: None,
            saved_results: Tracker::new(&runtime.cache),
            last_damage: None,
            checks_new_results: false,
            is_first_round: true,
        }
    }

    fn next_round(&self) -> Instant {
        self.schedule.next_round(self.failures.next_retry())
    }

    /// Records what the events may have broken, and schedules a check.
    fn record_events(&mut self, events: impl Iterator<Item = Event>) {
        self.checks_new_results = self.last_damage.is_some_and(|time| time.elapsed() < LONGEST_ADD);
        for event in events {
            if matches!(event, Event::SavedResults) && !self.checks_new_results {
                continue;
            }
            if let Some(kind) = self.summary.add(event) {
                self.schedule.note_event(kind, Instant::now());
            }
        }
    }

    /// Closes the published ports while a flush has deleted the administrator's rules, and logs each change.
    fn record_admin_rules(&mut self) {
        // The next call tries again, so a failure needs no retry of its own.
        let message = match self.admin_rules.update(linux::list_host_links) {
            Ok(None) => return,
            Ok(Some(lost)) if lost.is_empty() => None,
            Ok(Some(lost)) => {
                let Problem { msg, details, .. } = describe_loss(&lost);
                Some(format!("{msg}; {details}"))
            }
            Err(error) => Some(format!("cannot follow your rules in the chains admin and CNI-ADMIN: {error}")),
        };
        if message != self.admin_rules_message {
            message.iter().for_each(log::warn);
            self.admin_rules_message = message;
        }
    }

    /// Handles the recorded events, and the periodic checks and retries that are due.
    fn run_round(&mut self, start: Instant, monitors: &mut Monitors) {
        let mut summary = self.take_summary(start);
        if self.is_first_round || self.failures.is_due(&RepairTarget::Subscription) {
            self.subscribe(monitors, &mut summary);
        }
        if self.network.is_none() && self.presence.is_none() {
            let result = lock::lock_watcher().map(|lock| self.presence = Some(lock)).map_err(Error::from);
            self.failures.record(RepairTarget::Presence, "show the drivers that the watcher runs", result);
        }
        if summary.has_link_improved {
            self.failures.retry_soon();
        }
        // cnm enables IPv6 forwarding. With forwarding on, an interface ignores router advertisements unless it has
        // `accept_ra=2`. So set that value on the host's uplinks when the watcher starts, and again whenever a link may
        // have become an uplink.
        //
        // Skip this step if the user watches only one network, because the uplinks belong to the whole host.
        let may_have_new_uplink = summary.has_link_improved || self.is_first_round;
        if self.network.is_none() && (may_have_new_uplink || self.failures.is_due(&RepairTarget::Uplinks)) {
            let result = host::accept_advertisements().map(|changes| changes.into_iter().for_each(log::info));
            let task = "let the host's uplinks accept IPv6 router advertisements (accept_ra=2)";
            self.failures.record(RepairTarget::Uplinks, task, result);
        }

        if self.network.is_none()
            && (summary.scope == CheckScope::All || self.failures.is_due(&RepairTarget::ClusterLists))
        {
            let result = networks::update::apply_cluster_edits(self.runtime);
            self.failures.record(RepairTarget::ClusterLists, "follow `cnm network update` of another host", result);
        }

        let is_retry_due = self.failures.next_retry().is_some_and(|time| time <= Instant::now());
        let needs_check = summary.has_damage() || summary.has_podman_changed || summary.has_new_results;
        if !needs_check && !is_retry_due {
            self.schedule.end_round(start, start, RoundOutcome::Skipped);
            return;
        }
        self.check_and_repair(summary, start);

        // Log "is watching" only after the first round, which checks all containers. Any repair that the log shows
        // before this message then concerns damage that already existed when the watcher started.
        if self.is_first_round {
            self.is_first_round = false;
            let watched = if monitors.watches_firewall() { "the firewall and the links" } else { "the links" };
            log::info(format!("cnm {} is watching {watched} of this host", cni_protocol::OWN_VERSION));
        }
    }

    /// Subscribes to the firewalls' notifications. After a new subscription, `summary` asks for a check of everything,
    /// because the changes before the subscription are unknown.
    fn subscribe(&mut self, monitors: &mut Monitors, summary: &mut EventSummary) {
        let has_watched_firewall = monitors.watches_firewall();
        let result = monitors.subscribe_to_firewalls().map_err(|error| Error::internal(error.to_string()));
        if result.is_ok() || monitors.watches_firewall() != has_watched_firewall {
            summary.scope = CheckScope::All;
            summary.has_firewall_changed = true;
        }
        if monitors.watches_firewall() {
            self.record_admin_rules();
        }
        self.failures.record(RepairTarget::Subscription, "subscribe to the notifications of firewall changes", result);
    }

    /// Returns what the round that begins at `start` must check, and clears the recorded events.
    fn take_summary(&mut self, start: Instant) -> EventSummary {
        let mut summary = std::mem::take(&mut self.summary);
        if summary.has_damage() {
            self.last_damage = Some(start);
        }
        let periodic_check = self.schedule.begin_round(start);
        summary.scope = summary.scope.max(periodic_check);
        // Another program may have changed the firewall before the watcher started.
        summary.has_firewall_changed |= self.is_first_round;
        summary
    }

    fn check_and_repair(&mut self, mut summary: EventSummary, start: Instant) {
        // While `checks_new_results` is set, this round must also check the containers that were connected since the
        // last round. Do not wait for an event that reports their saved ADD results: such events come from polling, and
        // may be late.
        summary.has_new_results = self.checks_new_results;
        let round = Round {
            runtime: self.runtime.batched(),
            network: self.network,
            summary,
            failures: &mut self.failures,
            log: &mut self.log,
        };
        let outcome = round.run(&mut self.saved_results);
        self.schedule.end_round(start, Instant::now(), outcome);
    }
}
