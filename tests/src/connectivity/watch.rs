//! Monitors servers with one long-lived connection and repeated new connections.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::connectivity::Container;
use crate::connectivity::server::{connect, exchange};
use crate::{Namespace, UPLINK};

/// Pause between two messages.
const PAUSE: Duration = Duration::from_millis(100);
/// How long an answer may take: the kernel repeats lost packets after 0.2, 0.6, 1.4 and 3 seconds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts of [`open_connections_during`], and the timeout of each.
const BRIEF: Duration = Duration::from_millis(2);
/// The most connections that [`open_connections_during`] keeps. Each needs two file descriptors.
const MAX_OPEN: usize = 300;

/// A client, and the [`NamedServer`](super::NamedServer) to which it connects by TCP.
#[derive(Debug, Clone, Copy)]
pub struct Connection<'a> {
    /// The client's namespace.
    pub client: &'a Namespace,
    /// The address to which the client connects.
    pub target: SocketAddr,
    /// The name with which the server must answer.
    pub server: &'a str,
}

impl Connection<'_> {
    fn describe_failure(&self, what: &str, why: &dyn std::fmt::Display) -> String {
        format!("{what} from {} to {} at {}: {why}", self.client.label(), self.server, self.target)
    }
}

/// Runs `act` while the published ports of some containers are used from another machine. Returns what failed.
pub fn watch_ports<'a, T>(
    from: &Namespace,
    containers: impl Iterator<Item = &'a Container>,
    act: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    let host: IpAddr = UPLINK[0].parse().expect("an address");
    let mut connections = Vec::new();
    for container in containers {
        if let Some(port) = container.port {
            connections.push(Connection { client: from, target: (host, port).into(), server: container.name() });
        }
    }
    watch_connections(&connections, act)
}

/// Runs `act` while the connections are used. Each is opened before `act`, and used once more after it. Returns what
/// failed.
pub fn watch_connections<T>(connections: &[Connection<'_>], act: impl FnOnce() -> T) -> (T, Vec<String>) {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let mut failures = Vec::new();
        let mut watches = Vec::new();
        for connection in connections {
            match connect(connection.client, connection.target, TIMEOUT) {
                Ok(stream) => watches.push(scope.spawn(move || watch(connection, stream, stop))),
                Err(error) => failures.push(connection.describe_failure("the first connection", &error)),
            }
        }

        let result = run_and_stop(act, stop);
        failures.extend(watches.into_iter().flat_map(|watch| watch.join().expect("a watch does not panic")));
        (result, failures)
    })
}

/// Tries to connect again and again while `act` runs, and returns the connections.
pub fn open_connections_during(connection: &Connection<'_>, act: impl FnOnce()) -> Vec<TcpStream> {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let opener = scope.spawn(|| open_until(connection, stop));
        run_and_stop(act, stop);
        opener.join().expect("the client does not panic")
    })
}

/// Opens connections while `act` makes the server reachable, and one after it. Then sends a message in each.
///
/// # Errors
/// For the first connection that gets no answer.
pub fn keep_connections_opened_during(connection: &Connection<'_>, act: impl FnOnce()) -> Result<(), String> {
    let mut streams = open_connections_during(connection, act);
    let last = connect(connection.client, connection.target, TIMEOUT);
    streams.push(last.map_err(|error| connection.describe_failure("the last connection", &error))?);

    for (index, stream) in streams.iter_mut().enumerate() {
        let what = format!("connection {index}");
        match stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| exchange(stream)) {
            Ok(answer) if answer.starts_with(connection.server) => {}
            Ok(answer) => return Err(connection.describe_failure(&what, &answer)),
            Err(error) => return Err(connection.describe_failure(&what, &error)),
        }
    }
    Ok(())
}

/// Runs `act`, and sets `stop`, even after a panic. Otherwise a scope would wait for its threads forever.
fn run_and_stop<T>(act: impl FnOnce() -> T, stop: &AtomicBool) -> T {
    let result = catch_unwind(AssertUnwindSafe(act));
    stop.store(true, Ordering::Relaxed);
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

#[expect(clippy::disallowed_methods, reason = "the pause between two attempts")]
fn open_until(connection: &Connection<'_>, stop: &AtomicBool) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    while !stop.load(Ordering::Relaxed) && streams.len() < MAX_OPEN {
        if let Ok(stream) = connect(connection.client, connection.target, BRIEF) {
            streams.push(stream);
        }
        thread::sleep(BRIEF);
    }
    streams
}

#[expect(clippy::disallowed_methods, reason = "the pause between two messages")]
fn watch(connection: &Connection<'_>, mut stream: TcpStream, stop: &AtomicBool) -> Vec<String> {
    let mut failures = Vec::new();
    let mut check = |what: &str, answer: std::io::Result<String>| match answer {
        Ok(answer) if answer.starts_with(connection.server) => {}
        Ok(answer) => failures.push(connection.describe_failure(what, &answer)),
        Err(error) => failures.push(connection.describe_failure(what, &error)),
    };
    loop {
        let is_last_round = stop.load(Ordering::Relaxed);
        check("the open connection", exchange(&mut stream));
        let new_stream = connect(connection.client, connection.target, TIMEOUT);
        check("a new connection", new_stream.and_then(|mut stream| exchange(&mut stream)));
        if is_last_round {
            break;
        }
        thread::sleep(PAUSE);
    }
    failures.dedup();
    failures
}
