//! The upstream servers that a container has asked its engine for.

use std::time::Duration;

use model::KernelError;
use resolver_client::OwnServers;

/// How often a held query looks for the engine's answer.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a query is held. Its client has then repeated it, or has given up.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(10);

/// Returns the servers of the container whose attachments have these `tags`.
pub(super) fn read(tags: &[String]) -> Result<OwnServers, KernelError> {
    for tag in tags {
        if let Some(servers) = OwnServers::read(tag)? {
            return Ok(servers);
        }
    }
    Ok(OwnServers::Known(Vec::new()))
}
