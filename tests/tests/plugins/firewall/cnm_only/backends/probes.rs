//! Sends many connections at once, so that all closed ports together cost only one short timeout.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use cnm_tests::Namespace;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, bind, connect, socket};

/// How long an open port may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long closed ports are watched after all open ports have answered. The kernel passes a packet through veths and
/// bridges while it is being sent, so an answer needs much less time.
const SILENCE: Duration = Duration::from_millis(60);

/// The result of a connection to a closed port.
pub(super) const CLOSED: &str = "closed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

/// A connection, and its expected result.
pub(super) struct Probe<'a> {
    /// The row of the table, for messages.
    pub(super) row: &'a str,
    pub(super) client: &'a Namespace,
    /// The client's address. `None` lets the kernel choose.
    pub(super) source: Option<IpAddr>,
    pub(super) target: SocketAddr,
    pub(super) protocol: Protocol,
    /// [`CLOSED`], or the server's [`answer`].
    pub(super) expected: String,
}

/// Returns a server's answer to a client.
pub(super) fn answer(server: SocketAddr, client: IpAddr) -> String {
    format!("{server} sees {client}")
}

/// A server for TCP and UDP at one address.
pub(super) struct Server {
    address: SocketAddr,
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Server {
    /// Listens in the calling thread's network namespace.
    pub(super) fn bind(address: SocketAddr) -> Self {
        let tcp = TcpListener::bind(address).unwrap_or_else(|error| panic!("listen at {address}: {error}"));
        let udp = UdpSocket::bind(address).unwrap_or_else(|error| panic!("listen at {address}: {error}"));
        tcp.set_nonblocking(true).expect("a listener that does not block");
        udp.set_nonblocking(true).expect("a socket that does not block");
        Self { address, tcp, udp }
    }

    /// Answers the waiting clients. A datagram has the index of its probe, and is noted in `arrivals`.
    fn serve(&self, arrivals: &mut [Option<SocketAddr>]) {
        // Ignore failures to answer: the client then reports that the answer is missing.
        while let Ok((mut stream, client)) = self.tcp.accept() {
            let _ = stream.write_all(answer(self.address, client.ip()).as_bytes());
        }
        let mut index = [0; size_of::<usize>()];
        while let Ok((_, client)) = self.udp.recv_from(&mut index) {
            if let Some(arrival) = arrivals.get_mut(usize::from_ne_bytes(index)) {
                *arrival = Some(self.address);
            }
            let _ = self.udp.send_to(answer(self.address, client.ip()).as_bytes(), client);
        }
    }
}

/// Opens the probe's connection without waiting. `None` if the kernel refuses it at once.
///
/// A connected UDP socket is read and written like a stream, so the result has the same type for both protocols.
fn start(probe: &Probe<'_>, index: usize) -> Option<TcpStream> {
    let family = if probe.target.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet };
    let kind = if probe.protocol == Protocol::Tcp { SockType::Stream } else { SockType::Datagram };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let mut client = TcpStream::from(probe.client.enter(|| socket(family, kind, flags, None)).expect("a socket"));
    if let Some(source) = probe.source {
        bind(client.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(source, 0))).expect("the client's address");
    }

    let connected = connect(client.as_raw_fd(), &SockaddrStorage::from(probe.target));
    if connected.is_err_and(|errno| errno != nix::Error::EINPROGRESS) {
        return None;
    }
    if probe.protocol == Protocol::Udp {
        client.write_all(&index.to_ne_bytes()).ok()?;
    }
    Some(client)
}

/// Runs the probes, and returns a message for each result that is not the expected one.
pub(super) fn run(probes: &[Probe<'_>], servers: &[&Server]) -> Vec<String> {
    let mut clients = Vec::from_iter(probes.iter().enumerate().map(|(index, probe)| start(probe, index)));
    let mut answers = vec![None; probes.len()];
    let mut arrivals = vec![None; probes.len()];

    let mut deadline = Instant::now() + ANSWER_TIMEOUT;
    while Instant::now() < deadline {
        let listening = servers.iter().flat_map(|server| [server.tcp.as_fd(), server.udp.as_fd()]);
        wait_for_input(listening.chain(clients.iter().flatten().map(AsFd::as_fd)));
        servers.iter().for_each(|server| server.serve(&mut arrivals));

        for (client, answer) in clients.iter_mut().zip(&mut answers) {
            let mut buffer = [0; 128];
            match client.as_mut().map(|client| client.read(&mut buffer)) {
                Some(Err(error)) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
                Some(Ok(length)) => *answer = Some(String::from_utf8_lossy(&buffer[..length]).into_owned()),
                Some(Err(_)) | None => {}
            }
            *client = None;
        }

        let is_pending =
            |(probe, client): (&Probe<'_>, &Option<TcpStream>)| client.is_some() && probe.expected != CLOSED;
        if clients.iter().all(Option::is_none) {
            break;
        } else if !probes.iter().zip(&clients).any(is_pending) {
            deadline = deadline.min(Instant::now() + SILENCE);
        }
    }

    let mut failures = Vec::new();
    for ((probe, answer), arrival) in probes.iter().zip(answers).zip(arrivals) {
        let unanswered = arrival.map_or_else(|| CLOSED.to_owned(), |server| format!("no answer from {server}"));
        let result = answer.unwrap_or(unanswered);
        if result != probe.expected {
            failures.push(format!("{} ({:?} to {}): {result}", probe.row, probe.protocol, probe.target));
        }
    }
    failures
}

fn wait_for_input<'a>(sockets: impl Iterator<Item = BorrowedFd<'a>>) {
    let mut sockets = Vec::from_iter(sockets.map(|socket| PollFd::new(socket, PollFlags::POLLIN)));
    // After an interruption, the caller reads the sockets and waits again.
    let _ = poll(&mut sockets, 20_u16);
}
