//! Finds out by its socket whether a daemon runs.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use system::running::RunningProcess;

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
            Ok(stream) => {
                let peer = getsockopt(&stream, PeerCredentials).ok();
                Self::Running(peer.and_then(|peer| RunningProcess::open(peer.pid().try_into().ok()?, &[])))
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Self::Killed,
            Err(_) => Self::Absent,
        }
    }
}

/// The daemons that plugins start when a container needs them, with their sockets.
pub(crate) fn on_demand_daemons() -> [(&'static str, PathBuf); 2] {
    [(dns::PROGRAM, dns::Directory::unlocked().socket()), ("dhcp daemon", dhcp::DEFAULT_SOCKET.into())]
}
