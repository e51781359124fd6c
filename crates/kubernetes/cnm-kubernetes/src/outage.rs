//! Decides how severe it is that this node is behind the Kubernetes API.

use std::time::{Duration, Instant};

use model::Severity;

/// How long cnm's pod stays ready while its node is behind the API. The API server ends or refuses single requests in
/// ordinary operation, for example when one of its replicas restarts.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The time from a watch's failure until the watch has caught up.
pub(crate) struct Outage {
    start: Instant,
    /// The latest failure.
    pub(crate) error: String,
}

impl Outage {
    /// Records a failure, which continues the `current` outage or begins one.
    pub(crate) fn after_failure(current: Option<Self>, error: String) -> Self {
        Self { start: current.map_or_else(Instant::now, |outage| outage.start), error }
    }

    pub(crate) fn severity(&self) -> Severity {
        if self.start.elapsed() < GRACE_PERIOD { Severity::Warning } else { Severity::Critical }
    }
}
