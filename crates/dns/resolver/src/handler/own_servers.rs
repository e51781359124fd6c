//! The upstream servers that a container has asked its engine for.

use std::cell::Cell;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::KernelError;
use resolver_client::OwnServers;

/// How often a held query looks for the engine's answer.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a query is held. Its client has then repeated it, or has given up.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(10);

/// How long a container's queries wait for its whole list if its first servers are known. Clients give up after five
/// seconds.
const MAX_WAIT_FOR_REST: Duration = Duration::from_secs(4);

/// Reads one container's servers, and decides whether its queries wait for them.
#[derive(Debug, Default)]
pub(super) struct OwnServersReader {
    held_since: Cell<Option<Instant>>,
}

impl OwnServersReader {
    /// Returns the servers of the container whose attachments have these `tags`, or `None` if the query must wait.
    pub(super) fn read(&self, tags: &[String]) -> Result<Option<Vec<IpAddr>>, KernelError> {
        let saved = tags.iter().find_map(|tag| OwnServers::read(tag).transpose()).transpose()?;
        match saved.unwrap_or(OwnServers::Known(Vec::new())) {
            OwnServers::Known(servers) => {
                self.held_since.set(None);
                Ok(Some(servers))
            }
            OwnServers::Pending(first_servers) => {
                let held_since = self.held_since.get().unwrap_or_else(Instant::now);
                self.held_since.set(Some(held_since));
                // Without any server, the query would go to the host's, which must not learn a private name.
                let is_usable = !first_servers.is_empty() && held_since.elapsed() >= MAX_WAIT_FOR_REST;
                Ok(is_usable.then_some(first_servers))
            }
        }
    }
}
