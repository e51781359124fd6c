//! The clock for lease times, and the exponential back-off after failures.

use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};
use system::log;

/// A persistent failure is logged at most once in this many seconds.
const LOG_INTERVAL: i64 = 600;

/// Returns the seconds since the boot (`CLOCK_BOOTTIME`). Unlike `Instant`, this clock keeps running during a suspend.
/// Unlike the wall clock, it cannot be set.
pub(crate) fn now() -> i64 {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |time| time.num_seconds())
}

/// Counts the consecutive failures of one task, for exponential back-off.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backoff {
    failures: u32,
    /// When a failure was last logged, in seconds since the boot.
    logged: Option<i64>,
    /// The message of the last failure.
    pub(crate) reason: Option<String>,
}

impl Backoff {
    /// Records a failure, and logs it unless a failure was logged within the last [`LOG_INTERVAL`] seconds.
    ///
    /// Returns the time of the next attempt, in seconds since the boot. The pause doubles with each consecutive failure
    /// (2, 4, 8, … seconds), up to `max_pause` seconds.
    pub(crate) fn fail(&mut self, subject: &str, reason: String, max_pause: i64) -> i64 {
        if self.logged.is_none_or(|logged| now() - logged >= LOG_INTERVAL) {
            log::warn(format!("{subject}: {reason}; trying again"));
            self.logged = Some(now());
        }
        self.reason = Some(reason);
        self.failures += 1;
        now() + (1 << self.failures.min(20)).min(max_pause).max(1)
    }

    /// Resets the back-off. Returns whether any failure was recorded.
    pub(crate) fn reset(&mut self) -> bool {
        std::mem::take(self).failures > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit() {
        let mut backoff = Backoff::default();
        for pause in [2, 4, 8, 16, 32].into_iter().chain([62; 70]) {
            let before = now();
            let next = backoff.fail("eth0", "no answer".into(), 62);
            assert!((before + pause..=now() + pause).contains(&next), "{pause}");
        }
        assert!(backoff.reset() && !backoff.reset());
    }
}
