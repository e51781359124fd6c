//! When the cluster reads and writes its gossip state.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, Interval};

use crate::clock::ticks;

/// How often the heartbeats of all hosts are checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often the live hosts are remembered.
pub(super) const REMEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two messages with changes of this host.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// How long the message about a container waits for the plugins that add its names and ports, so that it is one change.
pub(super) const CHAIN_TIME: Duration = Duration::from_millis(20);

/// What is due, and when.
pub(super) struct Schedule {
    /// Ends [`Schedule::wait`].
    pub(super) wake: Arc<Notify>,
    ticks: Interval,
    /// When the states of all hosts were last read. `None`: they must be read now.
    pub(super) checked: Option<Instant>,
    /// When the live hosts were last remembered. `None`: they must be remembered now.
    pub(super) remembered: Option<Instant>,
    /// When hosts that are not alive were last contacted.
    pub(super) contacted: Instant,
    /// Whether this host has changed since it last wrote its state.
    pub(super) needs_write: bool,
    /// The earliest time of the next write.
    next_write: Instant,
}

impl Schedule {
    pub(super) fn new() -> Self {
        let (ticks, next_write) = (ticks(CHECK_INTERVAL), Instant::now() + WRITE_INTERVAL);
        Self {
            wake: Arc::default(),
            ticks,
            checked: None,
            remembered: None,
            contacted: Instant::now(),
            needs_write: true,
            next_write,
        }
    }

    /// Waits until something may be due. Can be cancelled.
    pub(super) async fn wait(&mut self) {
        if self.checked.is_some() {
            tokio::select! {
                () = self.wake.notified() => {}
                _ = self.ticks.tick() => {}
                () = tokio::time::sleep_until(self.next_write), if self.needs_write => {}
            }
        }
    }

    pub(super) fn request_write(&mut self) {
        self.needs_write = true;
        self.wake.notify_one();
    }

    /// Delays the write for a changed container by [`CHAIN_TIME`], unless one is requested already.
    pub(super) fn wait_for_chained_plugins(&mut self) {
        if !self.needs_write {
            self.next_write = self.next_write.max(Instant::now() + CHAIN_TIME);
        }
    }

    pub(super) fn is_write_due(&self) -> bool {
        self.needs_write && self.next_write <= Instant::now()
    }

    pub(super) fn begin_write_interval(&mut self) {
        self.next_write = Instant::now() + WRITE_INTERVAL;
    }
}
