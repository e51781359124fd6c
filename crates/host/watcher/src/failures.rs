//! Tracks the failed repairs of `cnm repair --watch`, and schedules their retries with an exponential back-off.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use cni_protocol::Error;
use model::AttachmentId;
use system::log;

/// The pause before the first retry of a failed repair.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause between two retries.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How often the message of a persistent failure is repeated in the log.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

/// The object whose repair can fail and be retried.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum RepairTarget {
    /// One container's attachment to a network.
    Endpoint(AttachmentId),
    /// An overlay whose links and rules this host needs even if none of its containers is in the overlay.
    Ingress { network: String },
    /// The task of updating this host after podman has created or removed overlay networks.
    PodmanNetworks,
    /// The task of applying other hosts' changes of allow-lists.
    ClusterLists,
    /// The task of reading the saved results. While it fails, it is unknown which containers need a check.
    SavedResults,
    /// The firewall rules of the containers that have no saved result.
    Unsaved,
    /// The task of reading the networks. While it fails, it is unknown which overlays need a check.
    Networks,
    /// The task of keeping the host from routing between its own interfaces.
    RoutingBlock,
    /// The task of keeping containers from the host's loopback addresses.
    LoopbackFilter,
    /// The task of deleting stale firewall rules.
    StaleRules,
    /// The task of showing the drivers that the watcher runs.
    Presence,
    /// The task of letting the host's uplinks accept IPv6 router advertisements.
    Uplinks,
    /// The task of subscribing to the notifications of nf_tables.
    Subscription,
}

struct Failure {
    /// The current pause between two attempts.
    pause: Duration,
    retry_at: Instant,
    /// The message that was last logged for this failure, and the time at which it was logged.
    logged: (String, Instant),
}

/// The failed repairs that are waiting for a retry.
#[derive(Default)]
pub(super) struct Failures(HashMap<RepairTarget, Failure>);

impl Failures {
    /// Records a failed repair, and schedules its retry.
    ///
    /// Logs `message` together with `causes`, the events that led to the repair. An unchanged message is repeated only
    /// after [`REMINDER_INTERVAL`], and an empty message is never logged.
    pub(super) fn add(&mut self, target: RepairTarget, message: String, causes: Option<String>) {
        let now = Instant::now();
        let previous = self.0.remove(&target);
        let pause = previous.as_ref().map_or(FIRST_PAUSE, |failure| LONGEST_PAUSE.min(failure.pause * 2));
        let logged = match previous.map(|failure| failure.logged) {
            Some((text, time)) if text == message && now < time + REMINDER_INTERVAL => (text, time),
            _ if message.is_empty() => (message, now),
            _ => {
                log::error(causes.map_or_else(|| message.clone(), |causes| format!("{message} ({causes})")));
                (message, now)
            }
        };
        self.0.insert(target, Failure { pause, retry_at: now + pause, logged });
    }

    /// Records the `result` of a task: schedules a retry after an error, and otherwise forgets an earlier failure.
    /// `task` is a verb and its object, for the log.
    pub(super) fn record(&mut self, target: RepairTarget, task: &str, result: Result<(), Error>) {
        match result {
            Ok(()) if self.remove(&target) => log::info(format!("cnm can {task} again")),
            Ok(()) => {}
            Err(error) => self.add(target, format!("cannot {task}, trying again: {}", one_line(&[error])), None),
        }
    }

    pub(super) fn contains(&self, target: &RepairTarget) -> bool {
        self.0.contains_key(target)
    }

    /// Forgets the failed repair of a container or network. Returns whether a failure was logged.
    pub(super) fn remove(&mut self, target: &RepairTarget) -> bool {
        self.0.remove(target).is_some_and(|failure| !failure.logged.0.is_empty())
    }

    /// Forgets the failed repairs of containers and networks that do not exist any more.
    pub(super) fn retain(&mut self, exists: impl Fn(&RepairTarget) -> bool) {
        self.0.retain(|target, _| exists(target));
    }

    /// Resets the back-off of all failed repairs. Call it when a link comes up, or receives an address or a default
    /// route, because the repairs may then succeed.
    pub(super) fn retry_soon(&mut self) {
        let now = Instant::now();
        for failure in self.0.values_mut() {
            // Wait at least `FIRST_PAUSE` after the last attempt, because links come up all the time on a busy host.
            let last_attempt = failure.retry_at - failure.pause;
            let earliest_retry = now.max(last_attempt + FIRST_PAUSE);
            failure.retry_at = failure.retry_at.min(earliest_retry);
            failure.pause = FIRST_PAUSE;
        }
    }

    /// Whether the target's repair has failed, and the time for its retry has come.
    pub(super) fn is_due(&self, target: &RepairTarget) -> bool {
        self.0.get(target).is_some_and(|failure| failure.retry_at <= Instant::now())
    }

    /// Returns the attachments for which [`Self::is_due`] is true.
    pub(super) fn due_endpoints(&self) -> HashSet<AttachmentId> {
        let due_endpoint = |target: &RepairTarget| match target {
            RepairTarget::Endpoint(id) if self.is_due(target) => Some(id.clone()),
            _ => None,
        };
        self.0.keys().filter_map(due_endpoint).collect()
    }

    /// The time of the next retry.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.0.values().map(|failure| failure.retry_at).min()
    }
}

/// Joins errors into a single log line.
pub(super) fn one_line(errors: &[Error]) -> String {
    itertools::join(errors, "; ").replace(char::is_control, " ")
}
