//! Finds out by its socket whether a daemon runs.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use system::running::RunningProcess;
use system::socket::peer;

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
        match UnixStream::connect(socket) {
            Ok(stream) => Self::Running(peer(&stream).and_then(|id| RunningProcess::open(id, &[]))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Self::Killed,
            Err(_) => Self::Absent,
        }
    }
}

/// The daemons that plugins start when a container needs them, with their sockets.
pub(crate) fn on_demand_daemons() -> [(&'static str, PathBuf); 2] {
    [(dns::PROGRAM, dns::Directory::unlocked().socket()), ("dhcp daemon", dhcp::DEFAULT_SOCKET.into())]
}
