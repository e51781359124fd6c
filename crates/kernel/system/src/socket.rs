//! Helpers for the Unix sockets through which cnm's daemons receive requests. A daemon creates its socket with
//! [`listen`], and a client sends a request with [`ask`]. A connection carries one request and its response.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::file;

/// How the end of a request or response is marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// A newline ends the message.
    Line,
    /// The sender ends the message by shutting down its side of the stream.
    Shutdown,
}

/// Sends a request, and returns the response. Returns an empty string if the daemon closes the connection without
/// responding.
///
/// # Errors
/// If the connection breaks. [`ErrorKind::TimedOut`] if the daemon does not respond within the timeout.
pub fn ask(stream: &UnixStream, request: &str, framing: Framing, timeout: Duration) -> io::Result<String> {
    // A socket reports a timeout as EAGAIN, "Resource temporarily unavailable", which would mislead the user.
    exchange(stream, request, framing, timeout)
        .map_err(|error| if error.kind() == ErrorKind::WouldBlock { ErrorKind::TimedOut.into() } else { error })
}

fn exchange(mut stream: &UnixStream, request: &str, framing: Framing, timeout: Duration) -> io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    let mut response = String::new();
    match framing {
        Framing::Line => {
            // Set a timeout for the write, too. It can block, because a line of JSON may be larger than the socket's
            // buffer.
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

/// Determines in which cases [`listen`] replaces an existing socket file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replace {
    /// Always replace the socket. This is for a daemon whose lock file already excludes a second instance.
    ///
    /// With `IfStale`, such a daemon could fail to start: a killed instance may release the lock while its socket still
    /// accepts connections.
    Always,
    /// Replace the socket only if it refuses connections.
    IfStale,
}

/// Creates a socket to which only this user can connect.
///
/// # Errors
/// [`ErrorKind::AddrInUse`] if another process listens at `path`.
pub fn listen(path: &Path, replace: Replace) -> io::Result<UnixListener> {
    match replace {
        Replace::Always => file::remove(path)?,
        Replace::IfStale => match UnixStream::connect(path) {
            Ok(_) => {
                let message = format!(
                    "another process is already listening on {}; stop that process (see `ss -xlp`), or use another \
                     socket path",
                    path.display()
                );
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

/// Returns the PID of a connection's peer (`SO_PEERCRED`), or `None` if the peer is outside of this PID namespace.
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
    fn a_daemon_that_does_not_respond_times_out() {
        let (client, _server) = UnixStream::pair().unwrap();
        let error = ask(&client, "ping", Framing::Line, Duration::from_millis(1)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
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
