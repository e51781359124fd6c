//! Time periods that several modules share, and clock functions that also work with tokio's virtual time in tests.

use std::time::{Duration, SystemTime};

use tokio::time::{Instant, Interval, MissedTickBehavior};

/// How long a restarted agent keeps the kernel entries and DNS names for a host that has sent no heartbeat yet. That
/// host's containers may still be running, while the two agents have not found each other again.
pub(crate) const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How long an unreachable host stays a member, and an unused address range stays reserved for its host, in seconds.
pub(crate) const CLAIM_LIFETIME_SECONDS: u64 = 30 * 24 * 3600;

/// Returns the Unix time in seconds. In tests, it includes the virtual time by which tokio's clock is ahead.
pub(crate) fn unix_time() -> u64 {
    let ahead = Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
    (SystemTime::now() + ahead).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns an interval that does not catch up on missed ticks.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
