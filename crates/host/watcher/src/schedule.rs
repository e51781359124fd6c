//! Decides when the watcher begins its next round.
//!
//! A round is due shortly after an event, when a failed repair is retried, and periodically.
//!
//! Some programs cause a steady stream of harmless events. So if a round finds nothing to repair after an event, the
//! watcher pauses before it reacts to that kind of event again. This pause is the *back-off*. It doubles with each such
//! round, up to a limit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::events::CheckScope;

/// How long the watcher waits after the most recent event before it begins a round. Programs change the firewall in
/// several steps, and the round should begin after the last step.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// The longest time for which further events can postpone a round, counted from the first event. Without this limit, a
/// steady stream of events would restart `QUIET_TIME` again and again, and the round would never begin.
///
/// A back-off or `PAUSE_AFTER_REPAIR` can still delay the round beyond this limit.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// The minimum time from the start of a round that repairs something to the next round. It limits the CPU time that the
/// watcher uses if another program keeps deleting the rules.
const PAUSE_AFTER_REPAIR: Duration = Duration::from_secs(1);
/// The first back-off for a kind of event.
const FIRST_BACK_OFF: Duration = Duration::from_millis(250);
/// The longest back-off on a host where checking the containers is fast. `BACK_OFF_PER_ROUND_DURATION` allows a longer
/// one on slow hosts.
const BACK_OFF_LIMIT: Duration = Duration::from_secs(8);
/// Lets the watcher pause longer than `BACK_OFF_LIMIT` on hosts where a round of checks is slow. The round's duration
/// is multiplied by this factor: if a round takes 0.5 s, the pause may grow to 25 s. The pause never exceeds
/// `SAMPLE_INTERVAL`.
///
/// With the factor 50, the watcher spends about 2 % of its time on rounds that find nothing to repair.
const BACK_OFF_PER_ROUND_DURATION: u32 = 50;
/// How often one container of each network is checked even without an event. This finds changes by the legacy iptables,
/// which sends no notifications.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often all containers are checked.
const FULL_INTERVAL: Duration = Duration::from_secs(600);

/// The outcome of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    /// The round was skipped, because no container needed a check.
    Skipped,
    /// The round repaired no container.
    NothingRepaired,
    /// The round repaired at least one container.
    Repaired,
}

/// A pause during which one kind of event, like `nft changed the firewall`, starts no round of checks.
struct BackOff {
    /// The end of the last round that handled this kind of event.
    since: Instant,
    pause: Duration,
}

/// The pending events and the timers that determine when the watcher's next round begins.
pub(super) struct Schedule {
    /// The kinds of events that occurred since the last round, each with the time of its first occurrence.
    events: BTreeMap<String, Instant>,
    last_event: Instant,
    /// The back-off of each kind of event after which the watcher last found nothing to repair.
    back_offs: BTreeMap<String, BackOff>,
    next_sample_check: Instant,
    next_full_check: Instant,
    /// The end of the pause after a repair. No round begins before this time.
    not_before: Instant,
}

impl Schedule {
    /// Creates a schedule that checks all containers immediately, to find damage from before the watcher started.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            events: BTreeMap::new(),
            last_event: now,
            back_offs: BTreeMap::new(),
            next_sample_check: now,
            next_full_check: now,
            not_before: now,
        }
    }

    /// Records an event, so that a check of the containers becomes due. Events of the same `kind` share one back-off.
    pub(super) fn note_event(&mut self, kind: String, now: Instant) {
        self.events.entry(kind).or_insert(now);
        self.last_event = now;
    }

    /// Returns the time at which the watcher must next check the containers. If a repair has failed, `retry` is the
    /// time at which to try it again.
    pub(super) fn next_round(&self, retry: Option<Instant>) -> Instant {
        let mut next_round = self.next_sample_check.min(self.next_full_check);
        if let Some(retry) = retry {
            next_round = next_round.min(retry);
        }
        for (kind, first_event) in &self.events {
            let mut due_at = (self.last_event + QUIET_TIME).min(*first_event + LONGEST_DELAY);
            if let Some(back_off) = self.back_offs.get(kind) {
                due_at = due_at.max(back_off.since + back_off.pause);
            }
            next_round = next_round.min(due_at);
        }
        next_round.max(self.not_before)
    }

    /// Returns which containers are due for a periodic check, and restarts the timer of that check.
    pub(super) fn begin_round(&mut self, now: Instant) -> CheckScope {
        if now >= self.next_full_check {
            self.next_sample_check = now + SAMPLE_INTERVAL;
            self.next_full_check = now + FULL_INTERVAL;
            CheckScope::All
        } else if now >= self.next_sample_check {
            self.next_sample_check = now + SAMPLE_INTERVAL;
            CheckScope::Sample
        } else {
            CheckScope::OnlyAffected
        }
    }

    /// Records that a round of checks has ended. The pending events count as handled, and are cleared.
    ///
    /// Also updates the back-off for each kind of event that was pending.
    pub(super) fn end_round(&mut self, start: Instant, end: Instant, outcome: RoundOutcome) {
        // Forget the back-off for a kind of event that has not occurred for a while.
        self.back_offs.retain(|_, back_off| start < back_off.since + back_off.pause * 2 + BACK_OFF_LIMIT);

        let longest_pause = ((end - start) * BACK_OFF_PER_ROUND_DURATION).clamp(BACK_OFF_LIMIT, SAMPLE_INTERVAL);
        for kind in std::mem::take(&mut self.events).into_keys() {
            let previous = self.back_offs.remove(&kind);
            if outcome == RoundOutcome::NothingRepaired {
                let pause = previous.map_or(FIRST_BACK_OFF, |back_off| longest_pause.min(back_off.pause * 2));
                self.back_offs.insert(kind, BackOff { since: end, pause });
            }
        }

        if outcome == RoundOutcome::Repaired {
            self.not_before = start + PAUSE_AFTER_REPAIR;
        }
    }
}
