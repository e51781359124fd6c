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

        // Stop the threads after a panic, too. Otherwise the scope would wait for them forever.
        let result = catch_unwind(AssertUnwindSafe(act));
        stop.store(true, Ordering::Relaxed);
        failures.extend(watches.into_iter().flat_map(|watch| watch.join().expect("a watch does not panic")));
        (result.unwrap_or_else(|panic| resume_unwind(panic)), failures)
    })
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
