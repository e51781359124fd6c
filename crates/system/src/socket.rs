//! The Unix sockets of daemons. A connection carries one request and its response.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::file;

/// What ends a request and a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// A newline.
    Line,
    /// The end of the stream.
    Shutdown,
}

/// Sends a request, and returns the response. It is empty if the daemon has closed the connection without one.
///
/// # Errors
/// If the connection breaks, or the daemon does not respond within the timeout.
pub fn ask(mut stream: &UnixStream, request: &str, framing: Framing, timeout: Duration) -> io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    let mut response = String::new();
    match framing {
        Framing::Line => {
            // A line of JSON may be larger than the socket's buffer.
            stream.set_write_timeout(Some(timeout))?;
            stream.write_all(format!("{request}\n").as_bytes())?;
            BufReader::new(stream).read_line(&mut response)?;
        }
        Framing::Shutdown => {
            stream.write_all(request.as_bytes())?;
            stream.shutdown(Shutdown::Write)?;
            stream.read_to_string(&mut response)?;
        }
    }
    Ok(response)
}

/// When [`listen`] replaces an existing socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replace {
    /// For a daemon whose lock excludes a second instance. A killed instance may lose the lock before its socket is
    /// closed.
    Always,
    /// If it refuses connections.
    IfStale,
}

/// Creates a socket to which only this user can connect.
///
/// # Errors
/// [`ErrorKind::AddrInUse`] if another process listens there, or if the socket cannot be created.
pub fn listen(path: &Path, replace: Replace) -> io::Result<UnixListener> {
    match replace {
        Replace::Always => file::remove(path)?,
        Replace::IfStale => match UnixStream::connect(path) {
            Ok(_) => {
                let message = format!("another process answers at {}", path.display());
                return Err(io::Error::new(ErrorKind::AddrInUse, message));
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => file::remove(path)?,
            Err(_) => {}
        },
    }

    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// The id of the process that has created the other end of a connection. `None` if it is in another PID namespace.
#[must_use]
pub fn peer(stream: &UnixStream) -> Option<u32> {
    getsockopt(stream, PeerCredentials).ok()?.pid().try_into().ok().filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_socket_in_use_is_replaced_only_on_request() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("daemon.sock");
        let _first = listen(&path, Replace::IfStale).unwrap();
        assert_eq!(listen(&path, Replace::IfStale).unwrap_err().kind(), ErrorKind::AddrInUse);

        let _second = listen(&path, Replace::Always).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(peer(&UnixStream::connect(&path).unwrap()), Some(std::process::id()));
    }

    #[test]
    fn a_stale_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("daemon.sock");
        // A closed listener could live on in a child that another test has forked.
        nix::sys::stat::mknod(&path, nix::sys::stat::SFlag::S_IFSOCK, nix::sys::stat::Mode::S_IRWXU, 0).unwrap();
        listen(&path, Replace::IfStale).unwrap();
    }

    #[test]
    fn a_request_ends_as_its_framing_says() {
        for (framing, expected) in [(Framing::Line, "ping\n"), (Framing::Shutdown, "ping")] {
            let (client, mut server) = UnixStream::pair().unwrap();
            let echo = thread::spawn(move || {
                let mut request = String::new();
                BufReader::new(&server).read_line(&mut request).unwrap();
                server.write_all(request.as_bytes()).unwrap();
            });
            assert_eq!(ask(&client, "ping", framing, Duration::from_secs(20)).unwrap(), expected);
            echo.join().unwrap();
        }
    }
}
