//! What the follower needs from Docker or podman, and what it knows about their containers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::container::{ContainerInfo, Event};
use model::Readiness;

/// A container engine.
pub(super) trait Engine {
    const NAME: &str;
    /// The pause between two polls.
    const POLL_INTERVAL: Duration;
    /// The longest pause between two inspections of a container.
    const INSPECTION_INTERVAL: Duration;
    /// The most containers in one inspection.
    const MAX_INSPECTED: usize;

    /// Returns the engine's id of an attachment's container, or `None` if the attachment cannot be this engine's.
    fn container_id(saved: &SavedResult) -> Option<&str>;

    /// Waits until there are events, or the timeout expires.
    fn wait_for_events(&mut self, containers: &Containers, timeout: Duration) -> Vec<Event>;

    /// Takes a cheap look at all running containers, and returns a summary by id. A container gets an inspection if its
    /// summary is missing, or differs from what is known.
    fn poll(&mut self, containers: &Containers) -> Result<BTreeMap<String, Summary>, Error>;

    /// Inspects the containers with these `ids`. Leaves out a container if it is not known to be this engine's.
    fn inspect(&mut self, containers: &Containers, ids: &[&str]) -> Result<Vec<ContainerInfo>, Error>;
}

/// What a poll shows of a container.
pub(super) struct Summary {
    pub(super) health: Readiness,
    /// `None` if the engine's renaming is not followed.
    pub(super) name: Option<String>,
}

/// An engine's containers in cnm's networks, by id.
pub(super) type Containers = BTreeMap<String, Container>;

pub(super) struct Container {
    pub(super) attachments: Vec<Attachment>,
    /// When the attachments have last changed.
    pub(super) connected_at: Instant,
    /// The last inspection since `connected_at`.
    pub(super) inspection: Option<ContainerInfo>,
    pub(super) inspect_at: Instant,
    /// Why the last attempt of an inspection has failed.
    pub(super) failure: Option<String>,
    /// The time of the newest stop signal that an event has reported.
    pub(super) stop_signal: Option<SystemTime>,
    pub(super) is_stop_signal_saved: bool,
}

pub(super) struct Attachment {
    pub(super) saved: SavedResult,
    /// The health that was last written or found. It counts only for an attachment without DNS names, whose health is
    /// with `overlay-agent` and cannot be read back.
    pub(super) written_health: Option<Readiness>,
}

impl Container {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            attachments: Vec::new(),
            connected_at: now,
            inspection: None,
            inspect_at: now,
            failure: None,
            stop_signal: None,
            is_stop_signal_saved: true,
        }
    }

    /// Returns the inspection of the container's current run, which lasts from a start to the end of its process.
    /// `None` if the last inspection has shown no running or paused container.
    pub(super) fn current_run(&self) -> Option<&ContainerInfo> {
        self.inspection.as_ref().filter(|inspection| inspection.state.has_process())
    }

    /// Whether a signal with this time belongs to the inspected run, and not to an earlier one.
    pub(super) fn is_in_run(&self, signal: Option<SystemTime>) -> bool {
        signal.is_some() && self.current_run().is_some_and(|run| signal >= run.state.started_at())
    }
}
