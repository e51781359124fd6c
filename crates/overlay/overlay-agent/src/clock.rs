//! Time periods that several modules share, and clock functions that also work with tokio's virtual time in tests.

use std::time::{Duration, SystemTime};

use tokio::time::{Instant, Interval, MissedTickBehavior};

/// How long a restarted agent waits for another host's first heartbeat before it removes that host's state, such as
/// forwarding entries, routes and DNS names. The two agents need time to find each other again, and the other host's
/// containers may still be running.
pub(crate) const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How long the cluster keeps reservations for a host, in seconds. After this time, a host that sends no heartbeats is
/// forgotten, and a host subnet that is not in use becomes free.
pub(crate) const CLAIM_LIFETIME_SECONDS: u64 = 30 * 24 * 3600;

/// Returns the Unix time in seconds. In tests, it includes the virtual time by which tokio's clock is ahead.
pub(crate) fn unix_time() -> u64 {
    let ahead = Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
    (SystemTime::now() + ahead).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns a timer that ticks once per `period`. If ticks were missed, it does not fire them in a burst.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
