//! Notices that the resolver or the DHCP daemon was killed.

use std::path::PathBuf;
use std::time::Instant;

use system::daemon::UPGRADE_INTERVAL;

use super::events::{Extent, Suspicion};
use crate::daemon_socket::{Listener, on_demand_daemons};

/// The daemons that plugins start, as of the last look.
pub(super) struct Daemons {
    listeners: [(&'static str, PathBuf, Listener); 2],
    checked: Instant,
}

impl Daemons {
    pub(super) fn new() -> Self {
        let listeners = on_demand_daemons().map(|(name, socket)| (name, socket, Listener::Absent));
        Self { listeners, checked: Instant::now() }
    }

    /// Adds the daemons that were killed since the last look to the suspicion. Returns whether there are any.
    pub(super) fn check(&mut self, suspicion: &mut Suspicion) -> bool {
        if self.checked.elapsed() < UPGRADE_INTERVAL {
            return false;
        }
        self.checked = Instant::now();

        let mut is_any_killed = false;
        for (name, socket, listener) in &mut self.listeners {
            // A daemon that runs gets no connections: if it were stopped, they would block in the end.
            if matches!(listener, Listener::Running(Some(process)) if !process.has_ended()) {
                continue;
            }
            let before = std::mem::replace(listener, Listener::at(socket));
            if matches!(listener, Listener::Killed) && !matches!(before, Listener::Killed) {
                suspicion.raise(Extent::All, format!("{name} was killed"));
                is_any_killed = true;
            }
        }
        is_any_killed
    }

    /// Forgets the daemons that a repair has started again, so that their next end is noticed even if it comes at once.
    pub(super) fn note_repair(&mut self) {
        for (_, _, listener) in &mut self.listeners {
            if matches!(listener, Listener::Killed) {
                *listener = Listener::Absent;
            }
        }
    }
}
