//! A DNS client that shows whole responses, and an upstream server whose behaviour depends on the name.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cnm_tests::Namespace;
use simple_dns::rdata::{A, MX, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};

use super::RESOLVER;

/// How long a client waits. The resolver gives up much earlier.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// How often a server looks whether it was dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

pub(super) const TRANSPORTS: [Transport; 2] = [Transport::Udp, Transport::Tcp];

pub(super) fn query(name: &str, kind: TYPE) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec().expect("a query")
}

/// Sends a message to port 53 of an IPv4 address, and returns the response.
pub(super) fn exchange(
    client: &Namespace,
    server: IpAddr,
    transport: Transport,
    message: &[u8],
) -> io::Result<Vec<u8>> {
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

/// The records of a response with spaces between them, or its error code.
pub(super) fn describe(response: &[u8]) -> String {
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
#[track_caller]
pub(super) fn assert_response(client: &Namespace, name: &str, kind: TYPE, expected: &str) {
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
/// Each name has the server's own address and the mail exchanger `mx.example`. The first label changes that: `slow`
/// takes three seconds, and `nxdomain` does not exist. `silent`, `refused` and `servfail` do so only if the label ends
/// with the last byte of the server's address, like `silent53`.
pub(super) struct UpstreamServer(Arc<State>);

struct State {
    address: Ipv4Addr,
    is_stopped: AtomicBool,
    /// The sender of each query.
    clients: Mutex<Vec<IpAddr>>,
}

impl UpstreamServer {
    pub(super) fn start(namespace: &Namespace, address: &str) -> Self {
        let address: Ipv4Addr = address.parse().expect("an IPv4 address");
        let udp = namespace.enter(|| UdpSocket::bind((address, 53))).expect("UDP port 53");
        let tcp = namespace.enter(|| TcpListener::bind((address, 53))).expect("TCP port 53");
        udp.set_read_timeout(Some(POLL_INTERVAL)).and_then(|()| tcp.set_nonblocking(true)).expect("socket options");

        let state = Arc::new(State { address, is_stopped: AtomicBool::new(false), clients: Mutex::default() });
        let server = Self(Arc::clone(&state));
        thread::spawn(move || state.serve(&udp, &tcp));
        server
    }

    /// The sender of each query that has arrived.
    pub(super) fn clients(&self) -> Vec<IpAddr> {
        self.0.clients.lock().expect("the server has not panicked").clone()
    }
}

impl Drop for UpstreamServer {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl State {
    fn serve(&self, udp: &UdpSocket, tcp: &TcpListener) {
        let (mut buffer, mut silent_connections) = ([0; 512], Vec::new());
        while !self.is_stopped.load(Ordering::Relaxed) {
            if let Ok((length, peer)) = udp.recv_from(&mut buffer)
                && let Some(response) = self.respond(&buffer[..length], peer)
            {
                let _ = udp.send_to(&response, peer);
            }
            if let Ok((mut stream, peer)) = tcp.accept() {
                match read_message(&mut stream).ok().and_then(|query| self.respond(&query, peer)) {
                    Some(response) => drop(write_message(&mut stream, &response)),
                    None => silent_connections.push(stream),
                }
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "it plays a slow server")]
    fn respond(&self, query: &[u8], peer: SocketAddr) -> Option<Vec<u8>> {
        self.clients.lock().ok()?.push(peer.ip());
        let query = Packet::parse(query).ok()?;
        let question = query.questions.first()?;
        let mut response = Packet::new_reply(query.id());
        response.questions.push(question.clone());

        let name = question.qname.to_string();
        let label = name.split('.').next()?;
        *response.rcode_mut() = match (label, label.strip_suffix(&self.address.octets()[3].to_string())) {
            (_, Some("silent")) => return None,
            (_, Some("refused")) => RCODE::Refused,
            (_, Some("servfail")) => RCODE::ServerFailure,
            ("nxdomain", _) => RCODE::NameError,
            _ => RCODE::NoError,
        };
        if label == "slow" {
            thread::sleep(Duration::from_secs(3));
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
