//! Sends the plugin's requests to `dhcp daemon`. Starts the daemon if it is not running.
//!
//! The daemon of the reference `dhcp` plugin may occupy the daemon's socket, but speaks a different protocol; this
//! module detects that case.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Error, Request, print_to_stderr};
use model::keys::dhcp as keys;
use system::daemon::Daemon;
use system::programs::is_own_daemon;
use system::running::RunningProcess;
use system::socket::{self, Framing};

use crate::conf::default_socket;
use crate::protocol::DaemonRequest;
use crate::socket::{lock, log_file};
use crate::store;

/// How long the plugin waits for the daemon's response. This is longer than the daemon's default DHCP timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(240);

/// How many times the plugin sends a request if the daemon closes the connection without a response.
const MAX_ATTEMPTS: usize = 3;

pub(crate) struct DaemonClient<'a> {
    pub(crate) socket: PathBuf,
    /// The value of `CNI_PATH`, in which the daemon's binary is searched.
    cni_path: &'a str,
}

impl<'a> DaemonClient<'a> {
    /// Returns the client for the Unix socket in the key `daemonSocketPath`. DEL and GC read no other key.
    pub(crate) fn new(request: &'a Request) -> Result<Self, Error> {
        let ipam = request.ipam()?;
        let path = ipam.as_ref().map(|ipam| keys::DAEMON_SOCKET_PATH.get(ipam)).transpose()?.flatten();
        Ok(Self { socket: path.map_or_else(default_socket, Into::into), cni_path: &request.path })
    }

    /// Sends a request, and returns the response.
    ///
    /// # Errors
    /// If the daemon responds with an error or cannot be started, or if the reference plugin's daemon has the socket.
    pub(crate) fn ask(&self, request: &DaemonRequest) -> Result<Json, Error> {
        let failed = |error: io::Error| {
            Error::new(Code::Io, format!("error dialing DHCP daemon: {}: {error}", self.socket.display()))
                .with_details("`dhcp daemon` holds the containers' leases; see its log: journalctl -t cni-dhcp")
        };
        let line = serde_json::to_string(request).map_err(|error| failed(error.into()))?;

        // The daemon exits when it is idle. If it exits after this process has connected, but before it has accepted
        // the connection, the request gets no response. So retry, which starts a new daemon.
        for _ in 0..MAX_ATTEMPTS {
            let stream = self.connect().map_err(failed)?;
            match socket::ask(&stream, &line, Framing::Line, RESPONSE_TIMEOUT) {
                Ok(response) if response.is_empty() => {}
                // Only the reference plugin's daemon speaks HTTP on this socket.
                Ok(response) if response.starts_with("HTTP/") => {
                    let error = self.reference_daemon_error(&stream);
                    if !matches!(request, DaemonRequest::Del(_)) {
                        return Err(error);
                    }
                    // DEL must succeed, so that the container can stop. The lease expires on the DHCP server.
                    print_to_stderr(format!(
                        "warning: the DHCP lease was not released, and will expire on the server: {error}"
                    ));
                    return parse_response("{}");
                }
                Ok(response) => return parse_response(&response),
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {}
                Err(error) if error.kind() == ErrorKind::TimedOut => {
                    let text = format!("it has not responded within {} seconds", RESPONSE_TIMEOUT.as_secs());
                    return Err(failed(io::Error::other(text)));
                }
                Err(error) => return Err(failed(error)),
            }
        }
        Err(failed(ErrorKind::UnexpectedEof.into()))
    }

    /// Whether any lease may exist: the daemon is running, or has left a lease file.
    pub(crate) fn may_have_leases(&self) -> bool {
        UnixStream::connect(&self.socket).is_ok() || store::may_have_leases(&self.socket)
    }

    /// Connects to the daemon.
    pub(crate) fn connect(&self) -> io::Result<UnixStream> {
        match UnixStream::connect(&self.socket) {
            Err(error) if is_absent(&error) => {}
            other => return other,
        }
        if let Some(directory) = self.socket.parent() {
            fs::create_dir_all(directory)?;
        }
        // Connect again under the lock: a concurrent plugin may have started the daemon meanwhile.
        let _lock = lock(&self.socket)?;
        match UnixStream::connect(&self.socket) {
            Err(error) if is_absent(&error) => self.start()?,
            other => return other,
        }
        UnixStream::connect(&self.socket)
    }

    /// Starts `dhcp daemon`, and waits until it listens on the socket.
    fn start(&self) -> io::Result<()> {
        // An empty entry would mean the current directory.
        let directories = self.cni_path.split(':').filter(|directory| !directory.is_empty());
        let mut programs = directories.map(|directory| Path::new(directory).join("dhcp"));
        let program = programs.find(|program| is_own_daemon(program));
        let program = program
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "cnm's `dhcp` plugin was not found in CNI_PATH"))?;

        let arguments = ["daemon", "-socketpath", &self.socket.to_string_lossy()];
        Daemon { name: "cni-dhcp", program: &program, arguments: &arguments, log: &log_file(&self.socket) }
            .start(|| UnixStream::connect(&self.socket).is_ok())
    }

    /// Returns the error for a socket that the reference plugin's daemon occupies. It names the service or process to
    /// stop.
    fn reference_daemon_error(&self, stream: &UnixStream) -> Error {
        let id = socket::peer(stream).unwrap_or_default();
        let unit = RunningProcess::open(id, &[]).and_then(|process| process.service());
        let advice = match unit {
            Some(unit) => {
                let socket_unit = unit.replace(".service", ".socket");
                format!(
                    "stop the other daemon and its socket unit, if any: systemctl disable --now {unit} {socket_unit}"
                )
            }
            // The socket was created by PID 1, which means that systemd starts the daemon by socket activation.
            None if id == 1 => "stop the other daemon: systemctl disable --now cni-dhcp.socket cni-dhcp.service; \
                if its units have other names, see: systemctl list-sockets"
                .into(),
            None => format!("stop the process {id}, or whatever starts it"),
        };
        Error::internal(format!("the daemon of the reference plugin answers at {}", self.socket.display()))
            .with_details(format!("cnm's dhcp plugin needs this socket for its own daemon; {advice}"))
    }
}

/// Whether an error of connect(2) means that no process listens on the socket.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

/// Parses the daemon's response. A response with the key `code` is a CNI error.
fn parse_response(response: &str) -> Result<Json, Error> {
    let json = Json::parse(response.as_bytes())?;
    let node = Node::root(&json);
    if node.get("code")?.is_none() {
        return Ok(json);
    }
    // Parse the error like a plugin's stdout. The daemon's response has no stderr and no exit status.
    Err(Error::from_delegate(response.as_bytes(), b"", String::new()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::thread;

    use super::*;

    #[test]
    fn the_reference_plugin_s_daemon_is_recognised() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("dhcp.sock");
        let listener = socket::listen(&socket, socket::Replace::IfStale).unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).read_line(&mut String::new()).unwrap();
            // What Go's HTTP server answers to anything else than HTTP.
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n400 Bad Request").unwrap();
        });
        let error = DaemonClient { socket, cni_path: "" }.ask(&DaemonRequest::Status { network: None }).unwrap_err();
        assert!(error.msg.starts_with("the daemon of the reference plugin answers at "), "{error}");
        assert!(error.details.contains("; stop "), "{error}");
        server.join().unwrap();
    }

    #[test]
    fn an_error_matches_the_response() {
        assert_eq!(parse_response("{}"), Ok(Json::Object(Vec::new())));
        let error = parse_response(r#"{"code":100,"msg":"no lease","details":"connect again"}"#).unwrap_err();
        assert_eq!(
            (error.code.number(), error.msg.as_str(), error.details.as_str()),
            (100, "no lease", "connect again")
        );
    }
}
