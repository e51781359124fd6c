//! Notices gaps, and deals with their connections. A *gap* is a time in which the rules of NetworkPolicies are missing
//! from the kernel or damaged, for example because another program has flushed the firewall.
//!
//! A flush closes the isolated pods. But they are open if only single rules are deleted, or if they have no tc filters.
//!
//! Nobody knows when exactly a gap has begun. So it counts from the last check that has found the rules intact.

mod connections;
mod sockets;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use model::Problem;
use model::pod_admission::LAST_SEEN_FILE;
use network_policy::{Cluster, Evaluator};
use pod_tables::policy_table::{Integrity, PolicyTable};

use self::connections::EndedConnections;

/// Makes conntrack record when it creates an entry. Only this time tells a gap's connections from those that were
/// allowed when they were opened.
const TIMESTAMP_SYSCTL: &str = "/proc/sys/net/netfilter/nf_conntrack_timestamp";
/// The pause before another attempt to end a gap's connections.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A gap whose connections have not been examined yet.
struct Gap {
    start: SystemTime,
    next_attempt: Instant,
    /// Why the last attempt to end the connections has failed.
    error: Option<String>,
}

/// The gaps of this node.
#[derive(Default)]
pub(super) struct Gaps {
    /// When a quick check has last found the rules intact. `None` while the node should have no rules.
    checked_at: Option<SystemTime>,
    /// When a thorough check has last found the rules intact, or when the pods have last got new filters.
    inspected_at: Option<SystemTime>,
    pending: Option<Gap>,
    ended: EndedConnections,
    /// Why conntrack records no timestamps.
    timestamp_error: Option<String>,
    /// The descriptions of gaps that the caller has not fetched yet.
    pub(super) messages: Vec<String>,
}

impl Gaps {
    /// Continues from the last check of the previous process, so that a flush during a restart counts as a gap.
    pub(super) fn load() -> anyhow::Result<Self> {
        let checked_at = match fs::metadata(LAST_SEEN_FILE).and_then(|file| file.modified()) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            time => Some(time.with_context(|| format!("cannot examine {LAST_SEEN_FILE}"))?),
        };
        Ok(Self { checked_at, ..Self::default() })
    }

    /// Records the result of a quick check that has begun at `time`.
    pub(super) fn record_check(&mut self, integrity: Integrity, time: SystemTime) {
        match integrity {
            Integrity::Intact => self.set_checked_at(time),
            Integrity::Damaged => self.begin(self.checked_at),
            Integrity::Unknown => {}
        }
    }

    /// Records the result of a thorough check that has begun at `time`.
    pub(super) fn record_inspection(&mut self, integrity: Integrity, time: SystemTime) {
        match integrity {
            Integrity::Intact => {
                self.inspected_at = Some(time);
                self.enable_timestamps();
            }
            Integrity::Damaged => self.begin(self.inspected_at),
            Integrity::Unknown => {}
        }
    }

    /// Records that the whole table was written, or that the pods have got new filters.
    pub(super) fn record_new_filters(&mut self) {
        let now = SystemTime::now();
        if self.inspected_at.replace(now).is_none() {
            self.enable_timestamps();
        }
        if self.checked_at.is_none() {
            self.set_checked_at(now);
        }
    }

    /// Forgets the checks, because the node should have no rules any more.
    pub(super) fn reset(&mut self) -> anyhow::Result<()> {
        *self = Self::default();
        system::file::remove(Path::new(LAST_SEEN_FILE)).with_context(|| format!("cannot delete {LAST_SEEN_FILE}"))
    }

    fn begin(&mut self, start: Option<SystemTime>) {
        let Some(start) = start else { return };
        let start = self.pending.as_ref().map_or(start, |gap| gap.start.min(start));
        self.pending = Some(Gap { start, next_attempt: Instant::now(), error: None });
    }

    fn set_checked_at(&mut self, time: SystemTime) {
        self.checked_at = Some(time);
        if self.pending.is_none() {
            // Ignore errors: only the next process needs the file, and the next check writes it again.
            let _ = File::create(LAST_SEEN_FILE).and_then(|file| file.set_modified(time));
        }
    }

    fn enable_timestamps(&mut self) {
        self.timestamp_error = fs::write(TIMESTAMP_SYSCTL, "1").err().map(|error| explain_timestamp_error(&error));
    }

    /// Ends the refused connections of the last gap, unless that is done already. Call this only while the kernel has
    /// the rules of `evaluator`.
    pub(super) fn end_connections(&mut self, table: &mut PolicyTable, cluster: &Cluster, evaluator: &Evaluator<'_>) {
        let Some(mut gap) = self.pending.take() else { return };
        let milliseconds = gap.start.elapsed().unwrap_or_default().as_millis();
        let restored = format!(
            "the firewall rules of NetworkPolicies were missing on this node for up to {milliseconds} ms, because \
             another program has deleted or changed them; cnm has restored the rules"
        );

        match self.ended.end_refused(gap.start, table, cluster, evaluator) {
            Ok(count) => self.messages.push(match &self.timestamp_error {
                None => format!("{restored}, and has ended the refused connections of that time: {count}"),
                Some(error) => format!("{restored}, but refused connections of that time may continue: {error}"),
            }),
            Err(error) => {
                if gap.error.is_none() {
                    self.messages.push(format!("{restored}, but cannot end the refused connections yet: {error:#}"));
                }
                gap.error = Some(format!("{error:#}"));
                gap.next_attempt = Instant::now() + RETRY_PAUSE;
                self.pending = Some(gap);
            }
        }
    }

    /// Whether it is time to call [`Gaps::end_connections`].
    pub(super) fn is_due(&self) -> bool {
        self.pending.as_ref().is_some_and(|gap| Instant::now() >= gap.next_attempt)
    }

    /// Returns a problem while the refused connections of a gap cannot be ended.
    pub(super) fn problem(&self) -> Option<Problem> {
        let error = self.pending.as_ref()?.error.as_ref()?;
        let msg =
            format!("refused clients may have connected while the rules of NetworkPolicies were missing: {error}");
        Some(Problem::error(msg, "cnm keeps trying to end their connections"))
    }
}

fn explain_timestamp_error(error: &io::Error) -> String {
    if error.kind() == ErrorKind::NotFound {
        return "this kernel lacks CONFIG_NF_CONNTRACK_TIMESTAMP".into();
    }
    format!("cannot write {TIMESTAMP_SYSCTL}: {error}")
}
