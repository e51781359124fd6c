//! The timers that decide when the agent reads the other hosts' gossip state, and when it sends its own changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, Interval};

use crate::clock::ticks;

/// How often the heartbeats of all hosts are checked.
pub(in crate::cluster) const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often the live hosts' records are copied to the list of known hosts, which remembers hosts while they are down.
pub(in crate::cluster) const REMEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two writes. A write sends this host's changes to the other hosts in a gossip message.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum pause before a gossip message that announces a new container address. The pause is short, because the
/// container's packets get no answer until the other hosts know the address.
const ADDRESS_INTERVAL: Duration = Duration::from_millis(2);
/// How long a write is delayed after a container has changed. In this time, chained CNI plugins add the container's
/// names and ports, so that one write can carry all these changes.
pub(in crate::cluster) const CHAINED_PLUGINS_DELAY: Duration = Duration::from_millis(20);

pub(in crate::cluster) struct Schedule {
    /// Notified to make [`Schedule::wait`] return early.
    pub(in crate::cluster) wake: Arc<Notify>,
    ticks: Interval,
    /// The time at which the states of all hosts were last read. `None`: they must be read now.
    pub(in crate::cluster) last_full_read: Option<Instant>,
    /// The time at which the list of known hosts was last updated. `None`: it must be updated now.
    pub(in crate::cluster) last_known_hosts_update: Option<Instant>,
    /// The time at which hosts that are not alive were last contacted.
    pub(in crate::cluster) last_reconnect: Instant,
    /// Whether this host has changes that it has not yet sent to the other hosts.
    pub(in crate::cluster) needs_write: bool,
    next_write: Instant,
    last_write: Instant,
    /// Whether the next write advertises a new container address.
    is_urgent: bool,
}

impl Schedule {
    pub(in crate::cluster) fn new() -> Self {
        let ticks = ticks(CHECK_INTERVAL);
        let next_write = Instant::now() + WRITE_INTERVAL;
        Self {
            wake: Arc::default(),
            ticks,
            last_full_read: None,
            last_known_hosts_update: None,
            last_reconnect: Instant::now(),
            needs_write: true,
            next_write,
            last_write: Instant::now(),
            is_urgent: false,
        }
    }

    /// Waits for the next timer or for `wake`, unless the hosts' states must be read at once. Cancel safe.
    pub(in crate::cluster) async fn wait(&mut self) {
        if self.last_full_read.is_some() {
            tokio::select! {
                () = self.wake.notified() => {}
                _ = self.ticks.tick() => {}
                () = tokio::time::sleep_until(self.next_write), if self.needs_write => {}
            }
        }
    }

    pub(in crate::cluster) fn request_write(&mut self) {
        self.needs_write = true;
        self.wake.notify_one();
    }

    /// Delays the next write so that chained plugins can finish, unless other changes are waiting to be sent.
    pub(in crate::cluster) fn wait_for_chained_plugins(&mut self) {
        if !self.needs_write {
            self.next_write = self.next_write.max(Instant::now() + CHAINED_PLUGINS_DELAY);
        }
    }

    /// Brings the next write forward without waiting for chained plugins, because a container has a new address.
    pub(in crate::cluster) fn expedite_write(&mut self) {
        self.is_urgent = true;
        self.next_write = self.next_write.min(self.last_write + ADDRESS_INTERVAL);
    }

    pub(in crate::cluster) fn is_write_due(&self) -> bool {
        self.needs_write && self.next_write <= Instant::now()
    }

    /// Records that a write begins now, and sets the earliest time of the next write.
    pub(in crate::cluster) fn begin_write_interval(&mut self) {
        // An urgent write announces a new container's address. The container's names and ports will follow in a moment,
        // so shorten the pause before the next write.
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
