//! When the next round begins.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::events::Extent;

/// A repair waits until no notification has come for this time: programs change the firewall in several steps.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// The longest time that a repair waits for notifications to stop.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// The pause after a repair. It limits the work against a program that deletes the rules again and again.
const PAUSE_AFTER_REPAIR: Duration = Duration::from_secs(1);
/// The first and the longest back-off of a kind of event that needed no repair. On a large host, it grows until the
/// rounds take 1 part in `IDLE_SHARE` of the time.
const BACK_OFF: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(8)];
const IDLE_SHARE: u32 = 50;
/// How often one container of each network is checked. The legacy iptables sends no notifications.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often all containers are checked.
const FULL_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct Schedule {
    /// The kinds of events since the last round, each with the time of its first one.
    events: BTreeMap<String, Instant>,
    last_event: Instant,
    /// The kinds that needed no repair: the end of their last round, and the pause after it.
    back_offs: BTreeMap<String, (Instant, Duration)>,
    next_sample: Instant,
    pub(super) next_full: Instant,
    not_before: Instant,
}

impl Schedule {
    /// All containers are checked at once: the watcher has missed what happened before its start.
    pub(super) fn new(now: Instant) -> Self {
        let (events, back_offs) = Default::default();
        Self { events, last_event: now, back_offs, next_sample: now, next_full: now, not_before: now }
    }

    pub(super) fn note_event(&mut self, kind: String, now: Instant) {
        self.events.entry(kind).or_insert(now);
        self.last_event = now;
    }

    /// Returns when the next round is due. `retry` is the time of the next retry of a failed repair.
    pub(super) fn next_round(&self, retry: Option<Instant>) -> Instant {
        let due = self.events.iter().map(|(kind, first)| {
            let time = (self.last_event + QUIET_TIME).min(*first + LONGEST_DELAY);
            self.back_offs.get(kind).map_or(time, |(end, pause)| time.max(*end + *pause))
        });
        due.chain(retry).fold(self.next_sample.min(self.next_full), Instant::min).max(self.not_before)
    }

    /// Returns the periodic check that is due.
    pub(super) fn begin_round(&mut self, now: Instant) -> Extent {
        if now >= self.next_full {
            self.next_sample = now + SAMPLE_INTERVAL;
            self.next_full = now + FULL_INTERVAL;
            Extent::All
        } else if now >= self.next_sample {
            self.next_sample = now + SAMPLE_INTERVAL;
            Extent::Sample
        } else {
            Extent::None
        }
    }

    /// `has_repaired` is `None` if nothing had to be checked.
    pub(super) fn end_round(&mut self, start: Instant, now: Instant, has_repaired: Option<bool>) {
        let longest = ((now - start) * IDLE_SHARE).clamp(BACK_OFF[1], SAMPLE_INTERVAL);
        self.back_offs.retain(|_, (end, pause)| start < *end + *pause * 2 + BACK_OFF[1]);
        for kind in std::mem::take(&mut self.events).into_keys() {
            let pause = self.back_offs.remove(&kind).map_or(BACK_OFF[0], |(_, pause)| longest.min(pause * 2));
            if has_repaired == Some(false) {
                self.back_offs.insert(kind, (now, pause));
            }
        }
        if has_repaired == Some(true) {
            self.not_before = start + PAUSE_AFTER_REPAIR;
        }
    }
}
