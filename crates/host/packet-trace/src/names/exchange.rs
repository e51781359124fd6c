//! Sends DNS queries from a network namespace, and collects the responses.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use model::Family;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use resolver_client::PROBE_QUERY_ID;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use crate::namespace::Namespace;

/// The port of DNS servers.
pub const DNS_PORT: u16 = 53;

/// A query for a name's addresses of one family.
#[derive(Debug, Clone, Copy)]
pub(super) struct Query {
    pub(super) server: IpAddr,
    pub(super) family: Family,
}

/// The outcome of a DNS query. It is displayed so that it can follow the words "the DNS server".
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Answer {
    /// The name has these addresses. The list is never empty.
    #[display("knows the name")]
    Addresses(Vec<IpAddr>),
    /// The name exists, but has no address of the family.
    #[display("has no address for the name")]
    NoAddress,
    /// The name does not exist (NXDOMAIN).
    #[display("does not know the name")]
    NoName,
    /// The server could not get an answer (SERVFAIL).
    #[display("responds with SERVFAIL")]
    ServerFailure,
    /// The server has responded with another error, such as REFUSED.
    #[display("refuses the query")]
    Refusal,
    /// No response has arrived, for this reason.
    #[display("does not respond ({_0})")]
    NoResponse(String),
}

impl Answer {
    /// Whether the server knows the answer, so that a C library queries no other server.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Addresses(_) | Self::NoAddress | Self::NoName)
    }

    pub(super) fn addresses(&self) -> &[IpAddr] {
        if let Self::Addresses(addresses) = self { addresses } else { &[] }
    }

    /// Returns the answer of a query to which no response has arrived.
    #[must_use]
    pub fn timeout() -> Self {
        Self::NoResponse("timeout".into())
    }

    fn from_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::timeout(),
            kind => Self::NoResponse(kind.to_string()),
        }
    }
}

/// Queries one server for the IPv4 addresses of exactly this name.
#[must_use]
pub fn ask(namespace: &Namespace, server: IpAddr, name: &str, timeout: Duration) -> Answer {
    let timing = Timing { interval: timeout, total: timeout };
    let mut answers = by_udp(namespace, &[Query { server, family: Family::V4 }], name, timing, &|_| false);
    answers.pop().unwrap_or_else(Answer::timeout)
}

/// How long to wait for responses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    /// The time after which a query without a response is sent again. A late response to the first one still counts.
    pub(super) interval: Duration,
    pub(super) total: Duration,
}

/// Sends all `queries` at once, and returns their answers in the same order. Waits until all have an answer, until
/// `is_enough` returns true for the answers so far, or until the time is over.
pub(super) fn by_udp(
    namespace: &Namespace,
    queries: &[Query],
    name: &str,
    timing: Timing,
    is_enough: &dyn Fn(&[Answer]) -> bool,
) -> Vec<Answer> {
    let deadline = Instant::now() + timing.total;
    let mut next_attempt = Instant::now() + timing.interval;
    let mut answers = vec![Answer::timeout(); queries.len()];
    if timing.total.is_zero() {
        return answers;
    }
    let mut pending = Vec::new();
    for (index, query) in queries.iter().enumerate() {
        match send(namespace, *query, name) {
            Ok((socket, message)) => pending.push((index, socket, message)),
            Err(error) => answers[index] = Answer::from_error(&error),
        }
    }

    while !pending.is_empty() && !is_enough(&answers) && Instant::now() < deadline {
        if Instant::now() >= next_attempt {
            next_attempt += timing.interval;
            for (_, socket, message) in &pending {
                // A query that cannot be sent again stays without a response.
                let _ = socket.send(message);
            }
        }
        let sockets = pending.iter().map(|(_, socket, _)| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
        let remaining = deadline.min(next_attempt).saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        // Ignore EINTR. The reads below report errors of the sockets.
        let _ = poll(&mut Vec::from_iter(sockets), PollTimeout::try_from(remaining).unwrap_or(PollTimeout::MAX));

        pending.retain(|(index, socket, _)| {
            let mut buffer = [0; 4096];
            answers[*index] = match socket.recv(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) => Answer::from_error(&error),
                Ok(length) if is_truncated(&buffer[..length]) => {
                    by_tcp(namespace, queries[*index], name, timing.interval)
                }
                Ok(length) => parse(&buffer[..length]),
            };
            false
        });
    }
    answers
}

pub(super) fn by_tcp(namespace: &Namespace, query: Query, name: &str, timeout: Duration) -> Answer {
    let exchange = || -> io::Result<Answer> {
        let connect = || TcpStream::connect_timeout(&(query.server, DNS_PORT).into(), timeout);
        let mut stream = namespace.run(connect).map_err(io::Error::other)??;
        let deadline = Instant::now() + timeout;
        let message = build(query.family, name)?;
        stream.write_all(&[&(message.len() as u16).to_be_bytes(), message.as_slice()].concat())?;

        let mut length = [0; 2];
        read_before(&mut stream, &mut length, deadline)?;
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        read_before(&mut stream, &mut response, deadline)?;
        Ok(parse(&response))
    };
    exchange().unwrap_or_else(|error| Answer::from_error(&error))
}

/// Fills `buffer`, even if the server sends it in pieces, but does not wait beyond the `deadline`.
fn read_before(stream: &mut TcpStream, mut buffer: &mut [u8], deadline: Instant) -> io::Result<()> {
    while !buffer.is_empty() {
        stream
            .set_read_timeout(Some(deadline.checked_duration_since(Instant::now()).ok_or(io::ErrorKind::TimedOut)?))?;
        match stream.read(buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => buffer = &mut buffer[length..],
        }
    }
    Ok(())
}

/// Sends a query from a new socket. Returns the socket and the message.
fn send(namespace: &Namespace, query: Query, name: &str) -> io::Result<(UdpSocket, Vec<u8>)> {
    let socket = namespace.connect_udp(query.server, DNS_PORT)?;
    socket.set_nonblocking(true)?;
    let message = build(query.family, name)?;
    socket.send(&message)?;
    Ok((socket, message))
}

fn build(family: Family, name: &str) -> io::Result<Vec<u8>> {
    let kind = if family.is_v6() { TYPE::AAAA } else { TYPE::A };
    let mut query = Packet::new_query(PROBE_QUERY_ID);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    // `false` clears the unicast-response bit, which only mDNS uses.
    query.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
    query.build_bytes_vec().map_err(io::Error::other)
}

/// Whether a response has the flag TC. The rest of such a response may be cut off anywhere, so it is not parsed.
fn is_truncated(response: &[u8]) -> bool {
    response.get(2).is_some_and(|flags| flags & 0x02 != 0)
}

fn parse(response: &[u8]) -> Answer {
    let Ok(response) = Packet::parse(response) else { return Answer::NoResponse("the reply is not DNS".into()) };
    let addresses = Vec::from_iter(response.answers.iter().filter_map(|record| match &record.rdata {
        RData::A(record) => Some(IpAddr::from(Ipv4Addr::from(record.address))),
        RData::AAAA(record) => Some(Ipv6Addr::from(record.address).into()),
        _ => None,
    }));
    match response.rcode() {
        RCODE::NoError if addresses.is_empty() => Answer::NoAddress,
        RCODE::NoError => Answer::Addresses(addresses),
        RCODE::NameError => Answer::NoName,
        RCODE::ServerFailure => Answer::ServerFailure,
        _ => Answer::Refusal,
    }
}
