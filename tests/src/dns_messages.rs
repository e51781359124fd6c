//! A DNS client that shows whole responses, and an upstream server whose behaviour depends on the name.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use simple_dns::rdata::{A, MX, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};

use crate::Namespace;

/// The address of the DNS server inside containers.
const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// How long a client waits. The resolver gives up much earlier.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How often a server checks whether it was dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The transport protocol of a DNS message.
#[derive(Debug, Clone, Copy)]
pub enum Transport {
    /// One UDP datagram for each message.
    Udp,
    /// One TCP connection for each message.
    Tcp,
}

/// Both transports.
pub const TRANSPORTS: [Transport; 2] = [Transport::Udp, Transport::Tcp];

/// Returns a query for the records of one type.
///
/// # Panics
/// If the name is too long.
#[must_use]
pub fn query(name: &str, kind: TYPE) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec().expect("a query")
}

/// Sends a message to port 53 of an IPv4 address, and returns the response.
///
/// # Errors
/// If no response arrives.
pub fn exchange(client: &Namespace, server: IpAddr, transport: Transport, message: &[u8]) -> io::Result<Vec<u8>> {
    if let Transport::Tcp = transport {
        let mut stream = client.enter(|| TcpStream::connect((server, 53)))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        return write_message(&mut stream, message).and_then(|()| read_message(&mut stream));
    }
    let socket = client.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(message, (server, 53))?;
    let mut response = [0; 4096];
    socket.recv(&mut response).map(|length| response[..length].to_vec())
}

/// Returns the records of a response with spaces between them, or its error code.
///
/// # Panics
/// If the response cannot be parsed.
#[must_use]
pub fn describe(response: &[u8]) -> String {
    let packet = Packet::parse(response).expect("a valid response");
    let records = packet.answers.iter().map(|record| match &record.rdata {
        RData::A(record) => Ipv4Addr::from(record.address).to_string(),
        RData::MX(record) => record.exchange.to_string(),
        other => format!("{other:?}"),
    });
    match packet.rcode() {
        RCODE::NoError => records.collect::<Vec<_>>().join(" "),
        error => format!("{error:?}"),
    }
}

/// Checks the response of 127.0.0.11, by UDP and by TCP. `expected` is the text of [`describe`].
///
/// # Panics
/// If the response differs.
#[track_caller]
pub fn assert_response(client: &Namespace, name: &str, kind: TYPE, expected: &str) {
    for transport in TRANSPORTS {
        let response = exchange(client, RESOLVER, transport, &query(name, kind)).expect("a response");
        assert_eq!(describe(&response), expected, "{name}, {kind:?}, {transport:?}");
    }
}

fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat())
}

fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message).map(|()| message)
}

/// An upstream server on port 53 of one address, by UDP and TCP. It stops when it is dropped.
///
/// Every name resolves to the server's own address and has the mail exchanger `mx.example`. The first label selects
/// other behaviour: `slow` delays the response by three seconds, `late` by one second, and `nxdomain` does not exist.
/// `silent` gets no response, and `refused` and `servfail` get these errors. With a number, as in `silent53`, only the
/// server whose address ends with that number fails.
#[derive(Debug)]
pub struct UpstreamServer(Arc<State>);

#[derive(Debug)]
struct State {
    address: Ipv4Addr,
    is_stopped: AtomicBool,
    /// The sender of each query.
    clients: Mutex<Vec<IpAddr>>,
    names: Mutex<Vec<String>>,
    zone: Option<Zone>,
}

/// Fills a response that has only the question.
pub(crate) type Zone = fn(&mut Packet<'_>);

impl UpstreamServer {
    /// Starts the server on port 53 of `address`.
    ///
    /// # Panics
    /// If the port is in use.
    #[must_use]
    pub fn start(namespace: &Namespace, address: &str) -> Self {
        Self::with_zone(namespace, address, None)
    }

    pub(crate) fn with_zone(namespace: &Namespace, address: &str, zone: Option<Zone>) -> Self {
        let address: Ipv4Addr = address.parse().expect("an IPv4 address");
        let udp = namespace.enter(|| UdpSocket::bind((address, 53))).expect("UDP port 53");
        let tcp = namespace.enter(|| TcpListener::bind((address, 53))).expect("TCP port 53");
        udp.set_read_timeout(Some(POLL_INTERVAL)).and_then(|()| tcp.set_nonblocking(true)).expect("socket options");
        // Enlarge the receive buffer, so that a burst of queries does not cause drops.
        setsockopt(&udp, sockopt::RcvBufForce, &(8 << 20)).expect("a larger buffer");

        let state = Arc::new(State {
            address,
            is_stopped: AtomicBool::new(false),
            clients: Mutex::default(),
            names: Mutex::default(),
            zone,
        });
        let server = Self(Arc::clone(&state));
        thread::spawn(move || state.serve(&udp, &tcp));
        server
    }

    /// Whether a query for a name that contains `part` has arrived.
    #[must_use]
    pub fn was_asked_for(&self, part: &str) -> bool {
        self.0.names.lock().expect("the server has not panicked").iter().any(|name| name.contains(part))
    }

    /// Returns the sender of each query that has arrived.
    ///
    /// # Panics
    /// If the server has panicked.
    #[must_use]
    pub fn clients(&self) -> Vec<IpAddr> {
        self.0.clients.lock().expect("the server has not panicked").clone()
    }
}

impl Drop for UpstreamServer {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl State {
    /// Each query has a thread, so that a slow response does not delay others.
    fn serve(&self, udp: &UdpSocket, tcp: &TcpListener) {
        let silent_connections = &Mutex::new(Vec::new());
        thread::scope(|scope| {
            while !self.is_stopped.load(Ordering::Relaxed) {
                let mut buffer = [0; 512];
                if let Ok((length, peer)) = udp.recv_from(&mut buffer) {
                    let reply =
                        move || drop(self.respond(&buffer[..length], peer).map(|sent| udp.send_to(&sent, peer)));
                    // Handle `silent` queries without a thread: tests send thousands of them, and they never block.
                    if buffer[13..].starts_with(b"silent") { reply() } else { drop(scope.spawn(reply)) }
                }
                while let Ok((mut stream, peer)) = tcp.accept() {
                    scope.spawn(move || {
                        match read_message(&mut stream).ok().and_then(|got| self.respond(&got, peer)) {
                            Some(response) => drop(write_message(&mut stream, &response)),
                            None => silent_connections.lock().expect("no thread has panicked").push(stream),
                        }
                    });
                }
            }
        });
    }

    #[expect(clippy::disallowed_methods, reason = "it plays a slow server")]
    fn respond(&self, query: &[u8], peer: SocketAddr) -> Option<Vec<u8>> {
        self.clients.lock().ok()?.push(peer.ip());
        let query = Packet::parse(query).ok()?;
        let question = query.questions.first()?;
        let mut response = Packet::new_reply(query.id());
        response.questions.push(question.clone());

        let name = question.qname.to_string();
        self.names.lock().ok()?.push(name.clone());
        if let Some(zone) = self.zone {
            zone(&mut response);
            return response.build_bytes_vec_compressed().ok();
        }
        let label = name.split('.').next()?;
        *response.rcode_mut() = match label.strip_suffix(&self.address.octets()[3].to_string()).unwrap_or(label) {
            "silent" => return None,
            "refused" => RCODE::Refused,
            "servfail" => RCODE::ServerFailure,
            "nxdomain" => RCODE::NameError,
            _ => RCODE::NoError,
        };
        match label {
            "slow" => thread::sleep(Duration::from_secs(3)),
            "late" => thread::sleep(Duration::from_secs(1)),
            _ => {}
        }
        let data = if question.qtype == TYPE::MX.into() {
            RData::MX(MX { preference: 10, exchange: Name::new_unchecked("mx.example") })
        } else {
            RData::A(A::from(self.address))
        };
        if response.rcode() == RCODE::NoError {
            response.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, data));
        }
        response.build_bytes_vec().ok()
    }
}
