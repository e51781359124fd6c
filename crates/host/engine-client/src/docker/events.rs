//! Reads Docker's stream of events.

use std::collections::BTreeMap;
use std::io::{self, BufRead, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::json;

use super::{api, http};
use crate::container::{ContainerInfo, Event, SentSignal, parse_signal};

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
    /// Whether dockerd has read its settings again. The reader of this field clears it.
    pub(super) has_reloaded: bool,
}

impl Events {
    /// Subscribes to the events from now on.
    pub(super) fn open(timeout: Duration) -> io::Result<Self> {
        let actions = ["health_status", "kill", "pause", "unpause", "rename", "start", "reload"];
        let filters = api::encode_filters(&json!({"type": ["container", "daemon"], "event": actions}));
        let connection = request(&format!("filters={filters}"), timeout)?;
        connection.get_ref().set_nonblocking(true)?;
        Ok(Self { connection, line: Vec::new(), has_reloaded: false })
    }

    /// Appends the events that have arrived to `events`. Does not wait.
    ///
    /// # Errors
    /// If the stream has ended.
    pub(super) fn read(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        loop {
            match self.connection.read_until(b'\n', &mut self.line) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => match serde_json::from_slice::<Message>(&std::mem::take(&mut self.line)) {
                    Ok(message) if message.action == "reload" => self.has_reloaded = true,
                    message => events.extend(message.ok().and_then(to_event)),
                },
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
    let mut connection = http::send_once(&format!("/events?{query}"), timeout)?;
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
        match serde_json::from_str(&line?).ok().and_then(to_event) {
            Some(Event::Changed(id)) => signalled.insert(id, false),
            Some(Event::Signalled(signal)) => signalled.insert(signal.container, true),
            None => None,
        };
    }
    Ok(signalled)
}

fn to_event(Message { action, actor: Actor { id, attributes }, nanoseconds }: Message) -> Option<Event> {
    if action != "kill" {
        return Some(Event::Changed(id));
    }
    let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(nanoseconds);
    Some(Event::Signalled(SentSignal { container: id, number: parse_signal(attributes.get("signal")?)?, time }))
}
