//! Takes over the sockets and the lock of the resolver that ran before an upgrade, so that no query is lost.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dns::{Directory, UNKNOWN_REQUEST};
use nix::sys::socket::{SockType, getsockopt, sockopt};
use system::file::file_names;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing};

/// How long the running resolver may need for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The version of the resolver of 22bfaad. It does not take over sockets, and they would have its ports.
pub(crate) const VERSION_WITHOUT_HANDOVER: &str = "cnm-resolver 0.1.0:";

/// The open files of the previous resolver. Sockets are listed by the inode of their network namespace and their
/// address.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The directory whose lock it has held.
    pub(crate) lock: Option<File>,
    udp: HashMap<(u64, SocketAddr), UdpSocket>,
    tcp: HashMap<(u64, SocketAddr), TcpListener>,
}

impl Inherited {
    /// Sorts the descriptors of the previous resolver, and closes those that are not needed.
    pub(crate) fn new(descriptors: Vec<OwnedFd>) -> Self {
        let mut inherited = Self::default();
        for file in descriptors.into_iter().map(File::from) {
            if file.metadata().is_ok_and(|metadata| metadata.is_dir()) {
                inherited.lock = Some(file);
            } else {
                // An error means that it is no IP socket.
                let _ = inherited.add_socket(file.into());
            }
        }
        inherited
    }

    fn add_socket(&mut self, socket: OwnedFd) -> io::Result<()> {
        let netns = linux::netns_of_socket(socket.as_fd())?.metadata()?.ino();
        if getsockopt(&socket, sockopt::AcceptConn)? {
            let listener = TcpListener::from(socket);
            self.tcp.insert((netns, listener.local_addr()?), listener);
        } else if getsockopt(&socket, sockopt::SockType)? == SockType::Datagram {
            let socket = UdpSocket::from(socket);
            self.udp.insert((netns, socket.local_addr()?), socket);
        }
        Ok(())
    }

    /// Whether a socket has this address in the network namespace of the calling thread.
    pub(crate) fn has_socket_at(&self, address: SocketAddr) -> bool {
        self.current_netns().is_some_and(|netns| self.udp.contains_key(&(netns, address)))
    }

    /// Takes the sockets with this address in the network namespace of the calling thread.
    pub(crate) fn take(&mut self, address: SocketAddr) -> Option<(UdpSocket, TcpListener)> {
        let key = (self.current_netns()?, address);
        self.udp.remove(&key).zip(self.tcp.remove(&key))
    }

    /// The inode of the calling thread's network namespace. `None` if there are no sockets, which saves an ADD the
    /// time.
    fn current_netns(&self) -> Option<u64> {
        self.udp.keys().next()?;
        fs::metadata("/proc/thread-self/ns/net").ok().map(|metadata| metadata.ino())
    }
}

/// Ends a running resolver of 22bfaad, which does not notice an upgrade. Returns copies of its descriptors.
///
/// # Errors
/// If it does not end.
pub(crate) fn replace_22bfaad(directory: &Directory) -> io::Result<Vec<OwnedFd>> {
    let Some(process) = find_22bfaad(directory) else { return Ok(Vec::new()) };
    let numbers = file_names(&process.path("fd")).unwrap_or_default();
    // Without the right to trace the process, there are no copies, and the sockets are opened again.
    let descriptors = numbers.iter().filter_map(|number| process.descriptor(number.parse().ok()?).ok()).collect();
    process.end(Signal::SIGTERM)?;
    Ok(descriptors)
}

fn find_22bfaad(directory: &Directory) -> Option<RunningProcess> {
    let stream = UnixStream::connect(directory.socket()).ok()?;
    let process = RunningProcess::open(socket::peer(&stream)?, &[]);
    let response = socket::ask(&stream, "version", Framing::Shutdown, RESPONSE_TIMEOUT).ok()?;
    process.filter(|_| response.starts_with(UNKNOWN_REQUEST))
}
