//! Stays connected to dockerd, and notices when it hangs or shuts down.
//!
//! A connection to Docker's socket starts a stopped Docker (socket activation), even if it was made while dockerd was
//! hanging or shutting down. So a session reuses its connections. It opens a further one only after dockerd has
//! answered a ping, and after asking systemd.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::de::DeserializeOwned;
use system::docker_start::may_activate_docker;

use super::api::{self, ContainerSummary, DaemonInfo};
use super::events::Events;
use super::http::{self, Connection};
use crate::container::{ContainerInfo, Event};

/// How long dockerd may take to respond before it counts as hanging.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest pause between two pings. Some builds of dockerd close an idle connection, as they do at a shutdown.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The connections to one process of dockerd.
#[derive(Debug)]
pub struct Session {
    /// The connection for pings. It is idle otherwise, so dockerd closes it as soon as it begins to shut down.
    pings: Connection,
    is_ping_unanswered: bool,
    pinged_at: Instant,
    /// The connection for inspections. `None` after a request has failed, because its response may still arrive.
    requests: Option<Connection>,
    /// `None` until dockerd has answered for the first time.
    events: Option<Events>,
    /// `None` until dockerd was asked.
    has_live_restore: Option<bool>,
    closed_at: Option<Instant>,
}

impl Session {
    /// Connects to dockerd if it is running.
    pub fn open() -> Result<Self, Error> {
        require_running()?;
        let pings = http::connect(RESPONSE_TIMEOUT).map_err(unanswered)?;
        Ok(Self {
            pings,
            is_ping_unanswered: false,
            pinged_at: Instant::now(),
            requests: None,
            events: None,
            has_live_restore: None,
            closed_at: None,
        })
    }

    /// Returns the error for a dockerd that is stopped, or is shutting down.
    #[must_use]
    pub fn not_running() -> Error {
        Error::internal("dockerd is not running")
    }

    /// Inspects a container. Returns `None` if it was removed.
    pub fn inspect(&mut self, id: &str) -> Result<Option<ContainerInfo>, Error> {
        self.get(&format!("/containers/{id}/json"))
    }

    /// Lists the running containers. Unlike an inspection, the list waits for no container's lock.
    pub fn list(&mut self) -> Result<Vec<ContainerSummary>, Error> {
        let containers = self.get("/containers/json")?;
        if self.has_live_restore.is_none() {
            self.read_settings();
        }
        Ok(containers.unwrap_or_default())
    }

    /// Returns when dockerd has closed its API. It then stops its containers, and reports their signals as events.
    #[must_use]
    pub const fn closed_at(&self) -> Option<Instant> {
        self.closed_at
    }

    /// Whether further events can arrive. With `live-restore`, a closing dockerd leaves its containers alone.
    #[must_use]
    pub fn expects_events(&self) -> bool {
        self.closed_at.is_none() || (self.events.is_some() && self.has_live_restore != Some(true))
    }

    /// Waits until there are events, dockerd closes its API, or the timeout expires.
    pub fn wait_for_events(&mut self, timeout: Duration) -> Vec<Event> {
        if self.closed_at.is_none() && self.pinged_at.elapsed() > PING_INTERVAL {
            // Ignore the error: `poll` notices a closed connection.
            let _ = self.send_ping();
        }
        let mut events = self.read_events();
        let has_news = !events.is_empty() || self.events.as_ref().is_some_and(|stream| stream.has_reloaded);
        if self.poll(if has_news { Duration::ZERO } else { timeout }) {
            // An idle connection becomes readable only when it is closed.
            if !self.is_ping_unanswered || self.ping().is_err() {
                self.closed_at = Some(Instant::now());
            }
        }
        events.extend(self.read_events());

        if self.events.as_mut().is_some_and(|stream| std::mem::take(&mut stream.has_reloaded)) {
            self.read_settings();
        }
        events
    }

    /// Waits until a connection is readable. Returns whether the connection for pings is.
    fn poll(&self, timeout: Duration) -> bool {
        let mut sockets =
            Vec::from_iter(self.events.iter().map(|events| PollFd::new(events.as_fd(), PollFlags::POLLIN)));
        let is_open = self.closed_at.is_none();
        if is_open {
            sockets.push(PollFd::new(self.pings.get_ref().as_fd(), PollFlags::POLLIN));
        }
        // Ignore the error: the caller waits again.
        let _ = poll(&mut sockets, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
        is_open && sockets.last().and_then(PollFd::any) == Some(true)
    }

    fn read_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.events.as_mut().is_some_and(|stream| stream.read(&mut events).is_err()) {
            self.events = None;
            self.closed_at.get_or_insert_with(Instant::now);
        }
        events
    }

    fn read_settings(&mut self) {
        // Without an answer, expect the signals. That delays the shutdown of dockerd, but loses no request.
        let settings = self.get::<DaemonInfo>("/info").ok().flatten();
        self.has_live_restore = Some(settings.is_some_and(|settings| settings.live_restore_enabled));
    }

    fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, Error> {
        if self.closed_at.is_some() {
            return Err(Self::not_running());
        }
        let mut connection = self.requests.take().map_or_else(|| self.connect(), Ok)?;
        http::send(&mut connection, "GET", path).map_err(unanswered)?;
        let document = http::read_response(&mut connection).map_err(unanswered)?;
        self.requests = Some(connection);
        document.as_ref().map(api::parse).transpose()
    }

    /// Opens a connection for requests.
    fn connect(&mut self) -> Result<Connection, Error> {
        self.ping().map_err(unanswered)?;
        require_running()?;
        // Subscribe first, so that no change is missed between an inspection and the first event.
        if self.events.is_none() {
            self.events = Some(Events::open(RESPONSE_TIMEOUT).map_err(unanswered)?);
        }
        http::connect(RESPONSE_TIMEOUT).map_err(unanswered)
    }

    fn send_ping(&mut self) -> io::Result<()> {
        if !self.is_ping_unanswered {
            http::send(&mut self.pings, "HEAD", "/_ping")?;
            self.is_ping_unanswered = true;
            self.pinged_at = Instant::now();
        }
        Ok(())
    }

    /// Pings dockerd. After a timeout, the next call goes on waiting for the same response.
    fn ping(&mut self) -> io::Result<()> {
        self.send_ping()?;
        http::read_head(&mut self.pings)?;
        self.is_ping_unanswered = false;
        Ok(())
    }
}

/// Fails unless dockerd runs, and a connection to its socket cannot start it again.
fn require_running() -> Result<(), Error> {
    if api::is_docker_running() && !may_activate_docker()? { Ok(()) } else { Err(Session::not_running()) }
}

fn unanswered(error: io::Error) -> Error {
    match error.kind() {
        // A socket reports a timeout as `WouldBlock`.
        ErrorKind::WouldBlock => Error::internal("dockerd does not answer"),
        _ => Error::internal(format!("dockerd does not answer: {error}")),
    }
}
