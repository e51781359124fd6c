//! Reads Docker's stream of events.

use std::collections::BTreeMap;
use std::io::{self, BufRead, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::json;

use super::{api, http};
use crate::container::{ContainerInfo, parse_signal};

/// What Docker reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DockerEvent {
    /// The container with this id was started, paused, unpaused or renamed, or its health check has a new result.
    Changed(String),
    /// Docker has sent a container a signal.
    Signalled {
        /// The container's id.
        id: String,
        /// The signal's number.
        signal: i32,
        /// When Docker has sent the signal.
        time: SystemTime,
    },
    /// dockerd has read its settings again.
    Reloaded,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    action: String,
    actor: Actor,
    #[serde(rename = "timeNano")]
    nanoseconds: u64,
}

#[derive(Deserialize)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default, rename = "Attributes")]
    attributes: BTreeMap<String, String>,
}

/// Docker's stream of events.
#[derive(Debug)]
pub(super) struct Events {
    connection: http::Connection,
    /// The beginning of a line whose end has not arrived.
    line: Vec<u8>,
}

impl Events {
    /// Subscribes to the events from now on.
    pub(super) fn open(timeout: Duration) -> io::Result<Self> {
        let actions = ["health_status", "kill", "pause", "unpause", "rename", "start", "reload"];
        let filters = api::encode_filters(&json!({"type": ["container", "daemon"], "event": actions}));
        let connection = request(&format!("filters={filters}"), timeout)?;
        connection.get_ref().set_nonblocking(true)?;
        Ok(Self { connection, line: Vec::new() })
    }

    /// Appends the events that have arrived to `events`. Does not wait.
    ///
    /// # Errors
    /// If the stream has ended.
    pub(super) fn read(&mut self, events: &mut Vec<DockerEvent>) -> io::Result<()> {
        loop {
            match self.connection.read_until(b'\n', &mut self.line) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => events.extend(parse_event(&std::mem::take(&mut self.line))),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for Events {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.get_ref().as_fd()
    }
}

fn request(query: &str, timeout: Duration) -> io::Result<http::Connection> {
    let mut connection = http::send_once(api::SOCKET, &format!("/events?{query}"), timeout)?;
    let head = http::read_head(&mut connection)?;
    if head.status() == Some("200") { Ok(connection) } else { Err(io::Error::other(head.start_line)) }
}

/// Adds to the inspections whether Docker has stopped each container. Docker remembers only its last 256 events, so
/// that may stay unknown.
pub fn add_stop_reasons(containers: &mut [ContainerInfo]) {
    if containers.iter().any(|container| !container.state.has_process()) {
        let signalled = list_recently_signalled().unwrap_or_default();
        for container in containers {
            container.state.stopped_by_user = signalled.get(&container.id).copied();
        }
    }
}

/// Returns by container id whether Docker has sent a signal since the container's last start.
fn list_recently_signalled() -> io::Result<BTreeMap<String, bool>> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let filters = api::encode_filters(&json!({"type": ["container"], "event": ["start", "kill"]}));
    let query = format!("since=1&until={}.{:09}&filters={filters}", now.as_secs(), now.subsec_nanos());

    let mut signalled = BTreeMap::new();
    for line in request(&query, api::TIMEOUT)?.lines() {
        match parse_event(line?.as_bytes()) {
            Some(DockerEvent::Changed(id)) => signalled.insert(id, false),
            Some(DockerEvent::Signalled { id, .. }) => signalled.insert(id, true),
            _ => None,
        };
    }
    Ok(signalled)
}

fn parse_event(line: &[u8]) -> Option<DockerEvent> {
    let Message { action, actor: Actor { id, attributes }, nanoseconds } = serde_json::from_slice(line).ok()?;
    let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(nanoseconds);
    Some(match action.as_str() {
        "kill" => DockerEvent::Signalled { id, signal: parse_signal(attributes.get("signal")?)?, time },
        "reload" => DockerEvent::Reloaded,
        _ => DockerEvent::Changed(id),
    })
}
