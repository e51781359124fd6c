//! Finds out by its socket whether a daemon runs, and ends one that does not answer.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use system::programs::is_own_binary;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing, peer};

/// How long a daemon may need for a request that it answers at once. The resolver serves one after the other, and waits
/// five seconds for a client.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// What is behind the socket of a daemon.
#[derive(Debug)]
pub(crate) enum Listener {
    /// The daemon runs. `None`: in another PID namespace.
    Running(Option<RunningProcess>),
    /// It has ended without deleting its socket.
    Killed,
    /// There is no socket.
    Absent,
}

impl Listener {
    pub(crate) fn at(socket: &Path) -> Self {
        Self::of(&UnixStream::connect(socket))
    }

    fn of(connected: &io::Result<UnixStream>) -> Self {
        match connected {
            Ok(stream) => Self::Running(peer(stream).and_then(|id| RunningProcess::open(id, &[]))),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Self::Killed,
            Err(_) => Self::Absent,
        }
    }
}

/// A daemon that plugins start when a container needs it.
pub(crate) struct OnDemandDaemon {
    pub(crate) name: &'static str,
    pub(crate) socket: PathBuf,
    /// A request that changes nothing.
    ping: (&'static str, Framing),
    /// Whether cnm has state for the daemon. If not, the DHCP socket may belong to the reference plugin's daemon.
    is_needed: fn() -> bool,
}

/// The resolver and the DHCP daemon.
pub(crate) fn on_demand_daemons() -> [OnDemandDaemon; 2] {
    let resolver = dns::Directory::unlocked().socket();
    let dhcp = dhcp::default_socket();
    [
        OnDemandDaemon {
            name: dns::PROGRAM,
            socket: resolver,
            ping: (dns::PING, Framing::Shutdown),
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

/// What [`OnDemandDaemon::probe`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The daemon answers, or is not needed.
    Fine,
    /// It has ended without deleting its socket.
    Killed,
    /// It did not answer, and was killed. The next CHECK or REPAIR starts another one.
    Hung,
}

impl OnDemandDaemon {
    /// Sends a request, and kills the daemon if it does not answer.
    pub(crate) fn probe(&self) -> Probe {
        if !(self.is_needed)() {
            return Probe::Fine;
        }
        let connected = UnixStream::connect(&self.socket);
        let (process, stream) = match (Listener::of(&connected), &connected) {
            (Listener::Running(process), Ok(stream)) => (process, stream),
            (Listener::Killed, _) => return Probe::Killed,
            _ => return Probe::Fine,
        };

        let (request, framing) = self.ping;
        let response = socket::ask(stream, request, framing, PING_TIMEOUT);
        if !response.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return Probe::Fine;
        }
        let is_own = |process: &RunningProcess| is_own_binary(&process.path("exe")).unwrap_or(false);
        let process = process.filter(|process| self.name == dns::PROGRAM || is_own(process));
        if process.is_some_and(|process| process.end(Signal::SIGKILL).is_ok()) { Probe::Hung } else { Probe::Fine }
    }
}

/// Kills the daemons that do not answer, and returns their names.
pub(crate) fn kill_hung_daemons() -> impl Iterator<Item = &'static str> {
    on_demand_daemons().into_iter().filter(|daemon| daemon.probe() == Probe::Hung).map(|daemon| daemon.name)
}
