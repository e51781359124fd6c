//! The timers that decide when the agent reads and writes the gossip state.
//!
//! A *write* updates this host's key-value pairs, and sends the changes to the other hosts. Writes are spaced out, so
//! that one message carries several changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, Interval};

use crate::clock::ticks;

/// How often the heartbeats of all hosts are checked.
pub(in crate::cluster) const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often the agent updates its list of known hosts, which includes the hosts that are down. The list is updated
/// from what the running hosts advertise. At the same interval, the agent tries to contact hosts that are down.
pub(in crate::cluster) const REMEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between two gossip messages with this host's changes.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum pause before a gossip message that announces a new container address. The pause is short, because the
/// container's packets get no answer until the other hosts know the address.
const ADDRESS_INTERVAL: Duration = Duration::from_millis(2);
/// How long the agent waits after a container has changed, before it sends the change to the other hosts. In this time,
/// chained CNI plugins add the container's names and ports, so that one message can carry all these changes.
pub(in crate::cluster) const CHAINED_PLUGINS_DELAY: Duration = Duration::from_millis(20);

/// The times at which the agent next reads what the other hosts advertise, and sends its own changes.
pub(in crate::cluster) struct Schedule {
    /// Notified to make [`Schedule::wait`] return early.
    pub(in crate::cluster) wake: Arc<Notify>,
    /// Ticks whenever the heartbeats are due to be checked.
    ticks: Interval,
    /// When the agent last read everything that the hosts advertise by gossip. `None` requests an immediate read.
    pub(in crate::cluster) last_full_read: Option<Instant>,
    /// The time at which the list of known hosts was last updated. `None`: it must be updated now.
    pub(in crate::cluster) last_known_hosts_update: Option<Instant>,
    /// When the agent last checked whether to contact known hosts whose heartbeats have stopped.
    pub(in crate::cluster) last_reconnect: Instant,
    /// Whether this host has changes that it has not yet sent to the other hosts.
    pub(in crate::cluster) needs_write: bool,
    /// The earliest time at which this host may send its changes.
    next_write: Instant,
    /// When this host last sent its changes.
    last_write: Instant,
    /// Whether the unsent changes include a container's new address.
    is_urgent: bool,
}

impl Schedule {
    pub(in crate::cluster) fn new() -> Self {
        Self {
            wake: Arc::default(),
            ticks: ticks(CHECK_INTERVAL),
            last_full_read: None,
            last_known_hosts_update: None,
            last_reconnect: Instant::now(),
            needs_write: true,
            next_write: Instant::now() + WRITE_INTERVAL,
            last_write: Instant::now(),
            is_urgent: false,
        }
    }

    /// Waits until the agent has work to do. Cancel safe.
    ///
    /// Returns as soon as one of these conditions holds:
    ///
    /// - The heartbeats are due to be checked.
    /// - This host's unsent changes are due to be sent.
    /// - A full read of the gossip state was requested before the call (`last_full_read` is `None`).
    /// - [`Schedule::wake`] has been notified.
    pub(in crate::cluster) async fn wait(&mut self) {
        if self.last_full_read.is_some() {
            tokio::select! {
                () = self.wake.notified() => {}
                _ = self.ticks.tick() => {}
                () = tokio::time::sleep_until(self.next_write), if self.needs_write => {}
            }
        }
    }

    /// Notes that this host has changes to send, and wakes [`Schedule::wait`].
    pub(in crate::cluster) fn request_write(&mut self) {
        self.needs_write = true;
        self.wake.notify_one();
    }

    /// Postpones sending this host's changes by [`CHAINED_PLUGINS_DELAY`]. Does nothing if earlier changes are already
    /// waiting to be sent.
    pub(in crate::cluster) fn wait_for_chained_plugins(&mut self) {
        if !self.needs_write {
            self.next_write = self.next_write.max(Instant::now() + CHAINED_PLUGINS_DELAY);
        }
    }

    /// Schedules this host's changes to be sent as early as possible, because they include a container's new address.
    pub(in crate::cluster) fn expedite_write(&mut self) {
        self.is_urgent = true;
        self.next_write = self.next_write.min(self.last_write + ADDRESS_INTERVAL);
    }

    pub(in crate::cluster) fn is_write_due(&self) -> bool {
        self.needs_write && self.next_write <= Instant::now()
    }

    /// Notes that this host is sending its changes, and sets the earliest time at which it may send again.
    pub(in crate::cluster) fn begin_write_interval(&mut self) {
        // If this message announces a new container's address, the container's names and ports will follow in a moment.
        // So shorten the pause before the next message.
        let interval = if std::mem::take(&mut self.is_urgent) { CHAINED_PLUGINS_DELAY } else { WRITE_INTERVAL };
        self.last_write = Instant::now();
        self.next_write = self.last_write + interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_address_waits_for_no_plugin_and_its_names_follow() {
        let mut schedule = Schedule::new();
        schedule.begin_write_interval();
        schedule.needs_write = false;
        schedule.wait_for_chained_plugins();
        schedule.request_write();
        tokio::time::advance(ADDRESS_INTERVAL).await;
        assert!(!schedule.is_write_due());

        schedule.expedite_write();
        assert!(schedule.is_write_due());
        schedule.begin_write_interval();
        assert!(!schedule.is_write_due());
        tokio::time::advance(CHAINED_PLUGINS_DELAY).await;
        assert!(schedule.is_write_due());
    }
}
