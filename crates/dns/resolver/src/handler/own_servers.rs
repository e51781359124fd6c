//! The upstream servers that a container has asked its engine for.

use std::cell::OnceCell;
use std::time::{Duration, Instant};

use model::KernelError;
use resolver_client::OwnServers;

/// How often a held query looks for the engine's answer.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a container's first queries wait for that answer. Clients wait five seconds.
const MAX_HOLD: Duration = Duration::from_secs(4);

/// Reads one container's own servers.
#[derive(Debug, Default)]
pub(crate) struct OwnServersReader {
    held_since: OnceCell<Instant>,
}

impl OwnServersReader {
    /// Returns the servers of the container whose attachments have these `tags`.
    pub(crate) fn read(&self, tags: &[String]) -> Result<OwnServers, KernelError> {
        for tag in tags {
            match OwnServers::read(tag)? {
                Some(OwnServers::Pending) if self.held_since.get_or_init(Instant::now).elapsed() > MAX_HOLD => {}
                Some(servers) => return Ok(servers),
                None => {}
            }
        }
        Ok(OwnServers::Known(Vec::new()))
    }
}
