//! What could not be repaired, and when it is tried again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use model::Owner;
use system::log;

/// The pause before the first retry. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause between two retries.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How often a failure that lasts is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

/// Something that is repaired.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    /// An attachment.
    Endpoint(Owner),
    /// A network with `ingress` in which this host has no container.
    Ingress { network: String },
    /// The overlays that podman has created or removed.
    PodmanNetworks,
}

struct Failure {
    pause: Duration,
    retry_at: Instant,
    /// The last message in the log, and its time.
    logged: (String, Instant),
}

/// The failures that last.
#[derive(Default)]
pub(super) struct Failures(HashMap<Subject, Failure>);

impl Failures {
    /// Notes a failure. Logs the message if it is new, or as a reminder, with the `causes` of the repair. A `message`
    /// that is empty is not logged.
    pub(super) fn add(&mut self, subject: Subject, message: String, causes: Option<String>) {
        let now = Instant::now();
        let previous = self.0.remove(&subject);
        let pause = previous.as_ref().map_or(FIRST_PAUSE, |failure| LONGEST_PAUSE.min(failure.pause * 2));
        let logged = match previous.map(|failure| failure.logged) {
            Some((text, time)) if text == message && now < time + REMINDER_INTERVAL => (text, time),
            _ if message.is_empty() => (message, now),
            _ => {
                log::error(causes.map_or_else(|| message.clone(), |causes| format!("{message} ({causes})")));
                (message, now)
            }
        };
        self.0.insert(subject, Failure { pause, retry_at: now + pause, logged });
    }

    pub(super) fn contains(&self, subject: &Subject) -> bool {
        self.0.contains_key(subject)
    }

    /// Forgets the failure of a subject. Returns whether it had one.
    pub(super) fn remove(&mut self, subject: &Subject) -> bool {
        self.0.remove(subject).is_some()
    }

    /// Forgets the failures of subjects that do not exist any more.
    pub(super) fn retain(&mut self, exists: impl Fn(&Subject) -> bool) {
        self.0.retain(|subject, _| exists(subject));
    }

    /// Lets all retries come soon, because the host has changed for the better.
    pub(super) fn hurry(&mut self) {
        let now = Instant::now();
        for failure in self.0.values_mut() {
            // Not more often than `FIRST_PAUSE`: on a busy host, links come up all the time.
            failure.retry_at = failure.retry_at.min(now.max(failure.retry_at - failure.pause + FIRST_PAUSE));
            failure.pause = FIRST_PAUSE;
        }
    }

    /// Whether the subject has failed, and is to be tried again.
    pub(super) fn is_due(&self, subject: &Subject) -> bool {
        self.0.get(subject).is_some_and(|failure| failure.retry_at <= Instant::now())
    }

    /// The time of the next retry.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.0.values().map(|failure| failure.retry_at).min()
    }
}
