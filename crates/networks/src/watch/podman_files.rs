//! Notices that podman has created, changed or removed a network.

use std::time::{Instant, SystemTime};

use system::daemon::UPGRADE_INTERVAL;

use super::events::Suspicion;
use crate::store::podman::file_versions;

/// The files of podman's networks, as of the last look. They are polled, because their directory may not exist yet.
pub(super) struct PodmanFiles {
    versions: Vec<(u64, Option<SystemTime>)>,
    checked: Instant,
}

impl PodmanFiles {
    pub(super) fn new() -> Self {
        Self { versions: file_versions(), checked: Instant::now() }
    }

    /// Adds a change since the last look to the suspicion. Returns whether there is one.
    pub(super) fn check(&mut self, suspicion: &mut Suspicion) -> bool {
        if self.checked.elapsed() < UPGRADE_INTERVAL {
            return false;
        }
        let before = std::mem::replace(self, Self::new());
        let has_changed = before.versions != self.versions;
        suspicion.has_podman_changed |= has_changed;
        has_changed
    }
}
