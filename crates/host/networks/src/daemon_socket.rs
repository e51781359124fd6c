//! Uses a daemon's Unix socket to find out whether the daemon is running, and kills a daemon that hangs.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cni_protocol::{Code, Error};
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::plugin_kind::PluginKind;
use system::programs::is_own_binary;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing, peer};

/// How long a daemon may neither answer a ping nor work, before it counts as hanging.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a daemon that is working gets that time. After that, it counts as being in an endless loop.
const MAX_PING_TIMEOUTS: usize = 12;
const VERDICT_LIFETIME: Duration = Duration::from_secs(30);
const DHCP_DAEMON: &str = "dhcp daemon";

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
}

/// Returns the daemons that plugins start on demand: the resolver and the DHCP daemon.
pub fn on_demand_daemons() -> [OnDemandDaemon; 2] {
    let resolver_socket = resolver_client::Directory::unlocked().socket();
    let resolver_ping = (resolver_client::PING, Framing::Shutdown);
    [
        OnDemandDaemon { name: resolver_client::PROGRAM, socket: resolver_socket, ping: resolver_ping },
        OnDemandDaemon { name: DHCP_DAEMON, socket: dhcp::default_socket(), ping: (dhcp::PING, Framing::Line) },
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

enum Ping {
    /// The daemon has answered, or need not.
    Fine,
    Refused,
    /// The daemon's process is `None` if it runs in another PID namespace.
    Unanswered(Option<RunningProcess>),
}

impl OnDemandDaemon {
    fn ping(&self) -> Ping {
        // The DHCP daemon is needed only while cnm has saved leases. Without leases, the process at the socket may be
        // the daemon of the CNI reference plugin `dhcp`, which uses the same path.
        if self.name == DHCP_DAEMON && !dhcp::has_leases() {
            return Ping::Fine;
        }
        let connection = UnixStream::connect(&self.socket);
        let (process, stream) = match (Listener::from_connection(&connection), &connection) {
            (Listener::Running(process), Ok(stream)) => (process, stream),
            (Listener::Dead, _) => return Ping::Refused,
            _ => return Ping::Fine,
        };
        let hangs = self.hangs(stream, PING_TIMEOUT, || process.as_ref()?.main_thread_ticks());
        if hangs { Ping::Unanswered(process) } else { Ping::Fine }
    }

    /// Pings the daemon, and kills it if it does not answer in time.
    pub fn ping_and_kill_if_hung(&self) -> DaemonHealth {
        let process = match self.ping() {
            Ping::Unanswered(Some(process)) => process,
            Ping::Refused => return DaemonHealth::Dead,
            Ping::Fine | Ping::Unanswered(None) => return DaemonHealth::Fine,
        };
        // Never kill the reference plugin's DHCP daemon, which uses the same socket path.
        let is_cnm_daemon =
            self.name == resolver_client::PROGRAM || is_own_binary(&process.path("exe")).unwrap_or(false);
        if is_cnm_daemon && process.end(Signal::SIGKILL).is_ok() { DaemonHealth::Hung } else { DaemonHealth::Fine }
    }

    /// Sends a ping. A daemon whose main thread uses CPU time gets longer to answer: on an overloaded host, its
    /// successor would only begin the same work again.
    fn hangs(&self, mut stream: &UnixStream, timeout: Duration, mut cpu_time: impl FnMut() -> Option<u64>) -> bool {
        // A plain read reports a timeout as `WouldBlock`.
        let is_timeout = |error: io::Error| matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
        let (request, framing) = self.ping;

        let mut before = cpu_time();
        let mut has_timed_out = socket::ask(stream, request, framing, timeout).is_err_and(is_timeout);
        for _ in 1..MAX_PING_TIMEOUTS {
            let now = cpu_time();
            if !has_timed_out || now == before {
                break;
            }
            before = now;
            has_timed_out = stream.read(&mut [0]).is_err_and(is_timeout);
        }
        has_timed_out
    }
}

/// Fails if a daemon hangs that the plugins of `network` would wait for. Pings the daemons at most once in
/// [`VERDICT_LIFETIME`], so that a command for many containers waits only once.
pub(crate) fn check_daemons_of(network: &NetworkConfig) -> Result<(), Error> {
    let has_dhcp = network.plugins.iter().filter_map(Plugin::ipam).any(|ipam| ipam.name() == Some("dhcp"));
    let is_used = |name: &&str| if *name == DHCP_DAEMON { has_dhcp } else { network.has_plugin(PluginKind::Dnsname) };
    match list_hung_daemons().into_iter().find(is_used) {
        Some(name) => Err(Error::new(Code::NotAvailable, format!("{name} does not answer"))
            .with_details("run `cnm repair`, which restarts it")),
        None => Ok(()),
    }
}

pub(crate) fn list_hung_daemons() -> Vec<&'static str> {
    static VERDICT: Mutex<Option<(Vec<&'static str>, Instant)>> = Mutex::new(None);
    let mut verdict = VERDICT.lock().unwrap_or_else(PoisonError::into_inner);
    verdict.take_if(|(_, time)| time.elapsed() > VERDICT_LIFETIME);
    let (names, _) = verdict.get_or_insert_with(|| {
        let hung = on_demand_daemons().into_iter().filter(|daemon| matches!(daemon.ping(), Ping::Unanswered(_)));
        (hung.map(|daemon| daemon.name).collect(), Instant::now())
    });
    names.clone()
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
    use std::io::Write;

    use super::*;

    /// Pings a daemon that uses CPU time during its first `busy` timeouts, and answers after `silent` timeouts.
    fn hangs(busy: u64, silent: u64) -> bool {
        let (stream, mut daemon) = UnixStream::pair().unwrap();
        let mut timeouts = 0..;
        let cpu_time = || {
            let count = timeouts.next()?;
            if count == silent {
                daemon.write_all(b"ok").unwrap();
            }
            Some(count.min(busy))
        };
        on_demand_daemons()[0].hangs(&stream, Duration::from_millis(1), cpu_time)
    }

    #[test]
    fn a_daemon_that_works_gets_more_time_but_not_for_ever() {
        assert!(!hangs(5, 5));
        assert!(hangs(0, 5) && hangs(3, 5));
        assert!(hangs(100, 100));
    }

    #[test]
    fn the_cpu_time_of_a_process_is_read() {
        assert!(RunningProcess::open(std::process::id(), &[]).unwrap().main_thread_ticks().is_some());
    }

    #[test]
    fn only_a_missing_socket_means_that_the_daemon_is_absent() {
        let listener = |kind: ErrorKind| Listener::from_connection(&Err(kind.into()));
        assert!(matches!(listener(ErrorKind::NotFound), Listener::Absent));
        assert!(matches!(listener(ErrorKind::PermissionDenied), Listener::Unknown));
        assert!(matches!(listener(ErrorKind::OutOfMemory), Listener::Unknown));
    }
}
