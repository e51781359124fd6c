//! Reads Docker's events about containers, for the watcher, and notices when dockerd hangs.
//!
//! A connection to Docker's socket starts a stopped Docker (socket activation), even if it is made while dockerd is
//! still shutting down. So this module asks systemd before each new connection, and keeps one connection for its pings.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cni_protocol::Error;
use model::Readiness;
use networks::readiness::health_of_status;
use nix::libc::{SIGKILL, SIGTERM};
use serde::Deserialize;
use serde_json::json;
use system::docker_start::may_activate_docker;
use system::running::Signal;

use crate::{api, http};

/// How long [`Events::next_event`] waits for an event.
const EVENT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long dockerd may take to respond before it counts as hanging.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// `SIGRTMIN` and `SIGRTMAX`, as Docker numbers them.
const REAL_TIME_SIGNALS: [(&str, i32); 2] = [("RTMIN", 34), ("RTMAX", 64)];

/// What has happened to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerChange {
    /// The health check has a new result.
    Checked(Readiness),
    /// Docker has sent the container this signal.
    Signalled(i32),
    /// The container has a new name.
    Renamed,
    /// The container was paused or unpaused, which only an inspection tells in full.
    Other,
}

/// What the watcher needs from the inspection of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerHealth {
    /// The container's readiness, as far as Docker decides it.
    pub health: Readiness,
    /// The signals by which Docker stops the container. `docker kill` can send other signals, such as SIGHUP.
    pub stop_signals: [i32; 2],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    action: String,
    actor: Actor,
}

#[derive(Deserialize)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default, rename = "Attributes")]
    attributes: BTreeMap<String, String>,
}

/// Whether dockerd runs, and a connection to its socket cannot start it again.
pub fn may_connect() -> Result<bool, Error> {
    Ok(api::is_docker_running() && !may_activate_docker()?)
}

/// Inspects a container. Returns `None` if it was removed. Call [`may_connect`] first.
pub fn inspect(id: &str) -> Result<Option<ContainerHealth>, Error> {
    Ok(api::container(id, RESPONSE_TIMEOUT)?.map(|container| ContainerHealth {
        health: container.state.health(),
        stop_signals: [parse_signal(&container.config.stop_signal).unwrap_or(SIGTERM), SIGKILL],
    }))
}

/// Parses a signal as `--stop-signal` accepts it: `15`, `TERM`, `sigterm` or `SIGRTMIN+3`.
fn parse_signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    for (prefix, number) in REAL_TIME_SIGNALS {
        if let Some(offset) = name.strip_prefix(prefix) {
            return Some(number + offset.parse::<i32>().unwrap_or(0));
        }
    }
    name.parse().ok().or_else(|| format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32))
}

/// A connection on which dockerd is pinged.
#[derive(Debug)]
pub struct Pings {
    connection: BufReader<UnixStream>,
    is_waiting: bool,
}

impl Pings {
    /// Connects to dockerd. Call [`may_connect`] first.
    pub fn open() -> io::Result<Self> {
        let connection = UnixStream::connect(api::SOCKET)?;
        connection.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self { connection: BufReader::new(connection), is_waiting: false })
    }

    /// Returns whether dockerd answers in time. After `false`, the next call goes on waiting for the same response.
    ///
    /// # Errors
    /// If dockerd has closed the connection, which it does when it begins to shut down.
    pub fn is_answered(&mut self) -> io::Result<bool> {
        if !self.is_waiting {
            self.connection.get_mut().write_all(b"HEAD /_ping HTTP/1.1\r\nHost: docker\r\n\r\n")?;
        }
        self.is_waiting = unless_timed_out(http::read_head(&mut self.connection))?.is_none();
        Ok(!self.is_waiting)
    }
}

/// Docker's stream of events.
#[derive(Debug)]
pub struct Events {
    connection: BufReader<UnixStream>,
    /// The beginning of a line whose end has not arrived.
    line: Vec<u8>,
}

impl Events {
    /// Subscribes to the events from now on. Call [`may_connect`] first.
    pub fn open() -> io::Result<Self> {
        let actions = ["health_status", "kill", "pause", "unpause", "rename", "start"];
        let filters = api::encode_filters(&json!({"type": ["container"], "event": actions}));
        let connection = http::send_get(api::SOCKET, &format!("/events?filters={filters}"), RESPONSE_TIMEOUT)?;
        let mut connection = BufReader::new(connection);
        let (status, _) = http::read_head(&mut connection)?;
        if status.split(' ').nth(1) != Some("200") {
            return Err(io::Error::other(status));
        }
        connection.get_ref().set_read_timeout(Some(EVENT_TIMEOUT))?;
        Ok(Self { connection, line: Vec::new() })
    }

    /// Waits a moment for an event, and returns the container's id with the change.
    ///
    /// # Errors
    /// If the stream has ended.
    pub fn next_event(&mut self) -> io::Result<Option<(String, ContainerChange)>> {
        match unless_timed_out(self.connection.read_until(b'\n', &mut self.line))? {
            None => Ok(None),
            Some(0) => Err(ErrorKind::UnexpectedEof.into()),
            Some(_) => Ok(parse_event(&std::mem::take(&mut self.line))),
        }
    }
}

fn parse_event(line: &[u8]) -> Option<(String, ContainerChange)> {
    let Message { action, actor } = serde_json::from_slice(line).ok()?;
    let change = match action.as_str() {
        "health_status: healthy" | "health_status: unhealthy" => {
            ContainerChange::Checked(health_of_status(action.rsplit(' ').next()?))
        }
        "kill" => ContainerChange::Signalled(parse_signal(actor.attributes.get("signal")?)?),
        "rename" => ContainerChange::Renamed,
        _ => ContainerChange::Other,
    };
    Some((actor.id, change))
}

fn unless_timed_out<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        // A socket reports a timeout as `WouldBlock`.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signals_are_parsed_in_all_of_dockers_forms() {
        let parsed = ["15", "TERM", "sigquit", "SIGRTMIN+3", "RTMAX-1", "SIGRTMIN", ""].map(parse_signal);
        assert_eq!(parsed, [Some(15), Some(15), Some(3), Some(37), Some(63), Some(34), None]);
    }
}
