//! Uses a daemon's Unix socket to find out whether the daemon is running, and kills a daemon that hangs.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use system::programs::is_own_binary;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing, peer};

/// How long to wait for a daemon's response to a ping. The resolver serves its clients one at a time, so another client
/// that stalls can delay the response by five seconds.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a daemon, as found by connecting to its socket.
#[derive(Debug)]
pub enum Listener {
    /// The daemon is running. Its process is `None` if it runs in another PID namespace.
    Running(Option<RunningProcess>),
    /// The daemon has exited without deleting its socket.
    Dead,
    /// The socket file does not exist.
    Absent,
    /// The connection has failed for another reason, such as a missing permission. The daemon may be running.
    Unknown,
}

impl Listener {
    /// Connects to `socket`, to find out who listens on it.
    pub fn at(socket: &Path) -> Self {
        Self::from_connection(&UnixStream::connect(socket))
    }

    fn from_connection(connection: &io::Result<UnixStream>) -> Self {
        match connection {
            // `&[]` accepts a process with any command line.
            Ok(stream) => Self::Running(peer(stream).and_then(|id| RunningProcess::open(id, &[]))),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Self::Dead,
            Err(error) if error.kind() == ErrorKind::NotFound => Self::Absent,
            Err(_) => Self::Unknown,
        }
    }
}

/// A daemon that plugins start when a container needs it.
pub struct OnDemandDaemon {
    /// The daemon's name in messages.
    pub name: &'static str,
    /// The socket on which the daemon listens.
    pub socket: PathBuf,
    /// The request that tests whether the daemon responds; it has no side effects. `Framing` says how the end of the
    /// request is marked on the socket.
    ping: (&'static str, Framing),
    /// Returns whether cnm needs the daemon, and so should ping it. The DHCP daemon is needed only while cnm has saved
    /// leases. Without leases, the process at the socket may be the daemon of the CNI reference plugin `dhcp`, which
    /// uses the same path.
    is_needed: fn() -> bool,
}

/// Returns the daemons that plugins start on demand: the resolver and the DHCP daemon.
pub fn on_demand_daemons() -> [OnDemandDaemon; 2] {
    let resolver = resolver_client::Directory::unlocked().socket();
    let dhcp = dhcp::default_socket();
    [
        OnDemandDaemon {
            name: resolver_client::PROGRAM,
            socket: resolver,
            ping: (resolver_client::PING, Framing::Shutdown),
            is_needed: || true,
        },
        OnDemandDaemon {
            name: "dhcp daemon",
            socket: dhcp,
            ping: (dhcp::PING, Framing::Line),
            is_needed: dhcp::has_leases,
        },
    ]
}

/// The result of [`OnDemandDaemon::ping_and_kill_if_hung`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonHealth {
    /// cnm has found nothing that it could restart. This covers three cases:
    ///
    /// - The daemon has answered.
    /// - The daemon was not pinged, because it is not needed or has no socket.
    /// - The daemon hangs, but was not killed. For example, it runs in another PID namespace, or is not cnm's binary.
    Fine,
    /// The daemon has exited without deleting its socket.
    Dead,
    /// The daemon did not answer, so cnm has killed it. A plugin starts a new daemon the next time that it checks or
    /// repairs a container.
    Hung,
}

impl OnDemandDaemon {
    /// Pings the daemon, and kills it if it does not answer in time.
    pub fn ping_and_kill_if_hung(&self) -> DaemonHealth {
        if !(self.is_needed)() {
            return DaemonHealth::Fine;
        }
        let connection = UnixStream::connect(&self.socket);
        let (process, stream) = match (Listener::from_connection(&connection), &connection) {
            (Listener::Running(process), Ok(stream)) => (process, stream),
            (Listener::Dead, _) => return DaemonHealth::Dead,
            _ => return DaemonHealth::Fine,
        };

        let (request, framing) = self.ping;
        let response = socket::ask(stream, request, framing, PING_TIMEOUT);
        // A socket reports a timeout as `WouldBlock`.
        let has_timed_out = response.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        if !has_timed_out {
            return DaemonHealth::Fine;
        }

        let Some(process) = process else { return DaemonHealth::Fine };
        // Never kill the reference plugin's DHCP daemon, which uses the same socket path.
        let is_cnm_daemon =
            self.name == resolver_client::PROGRAM || is_own_binary(&process.path("exe")).unwrap_or(false);
        if is_cnm_daemon && process.end(Signal::SIGKILL).is_ok() { DaemonHealth::Hung } else { DaemonHealth::Fine }
    }
}

/// Kills the daemons that do not answer, and returns their names.
pub(crate) fn kill_hung_daemons() -> impl Iterator<Item = &'static str> {
    on_demand_daemons()
        .into_iter()
        .filter(|daemon| daemon.ping_and_kill_if_hung() == DaemonHealth::Hung)
        .map(|daemon| daemon.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_socket_means_that_the_daemon_is_absent() {
        let listener = |kind: ErrorKind| Listener::from_connection(&Err(kind.into()));
        assert!(matches!(listener(ErrorKind::NotFound), Listener::Absent));
        assert!(matches!(listener(ErrorKind::PermissionDenied), Listener::Unknown));
        assert!(matches!(listener(ErrorKind::OutOfMemory), Listener::Unknown));
    }
}
