//! Queries to DNS servers, and a server that answers all of them.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use simple_dns::rdata::{A, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord, TYPE};

use crate::{Host, Namespace, Running, eventually};

/// How long to wait for a response. On a busy machine, a server can be descheduled for seconds.
const ANSWER: Duration = Duration::from_secs(3);
const PORT: u16 = 53;

/// A DNS server on port 53 of all IPv4 addresses of a namespace. It stops when it is dropped.
#[derive(Debug)]
pub struct FakeDnsServer {
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

/// What a [`FakeDnsServer`] replies to a query.
#[derive(Debug)]
pub enum DnsReply {
    /// One record of type A.
    Address(Ipv4Addr),
    /// The name exists, but has no such record.
    Empty,
    /// NXDOMAIN.
    NoName,
    /// SERVFAIL.
    Failure,
    /// Another reply, after a delay.
    After(Duration, Box<Self>),
}

impl Drop for FakeDnsServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            let _ = worker.join();
        }
    }
}

/// The transport protocol of a DNS query.
#[derive(Debug, Clone, Copy)]
enum Protocol {
    /// UDP, with the timeout for the response.
    Udp(Duration),
    Tcp,
}

impl Host {
    /// Starts systemd-resolved, which forwards to `upstream`, and makes it the host's DNS server. The host needs
    /// [`Root::debian_13`](crate::Root::debian_13).
    #[must_use]
    #[track_caller]
    pub fn start_resolved(&self, upstream: IpAddr) -> Running {
        self.write_file("/etc/systemd/resolved.conf", format!("[Resolve]\nDNS={upstream}\nDNSSEC=no\nLLMNR=no\n"));
        self.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n");
        self.run("mkdir -p /run/systemd");
        let server = self.start("/usr/lib/systemd/systemd-resolved", &[]);
        eventually("systemd-resolved answers", || self.resolve(IpAddr::from([127, 0, 0, 53]), "localhost"));
        server
    }
}

impl Namespace {
    /// Asks a DNS server for the IPv4 and IPv6 addresses of a name, sorted. Empty if the name does not exist.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn resolve(&self, server: IpAddr, name: &str) -> Result<Vec<IpAddr>, String> {
        self.resolve_within(ANSWER, (server, PORT).into(), name)
    }

    /// Like [`Namespace::resolve`], but for any port, and with a timeout for a server that is busy for many seconds.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn resolve_patiently(&self, server: (IpAddr, u16), name: &str) -> Result<Vec<IpAddr>, String> {
        self.resolve_within(4 * ANSWER, server.into(), name)
    }

    fn resolve_within(&self, timeout: Duration, server: SocketAddr, name: &str) -> Result<Vec<IpAddr>, String> {
        let mut found = Vec::new();
        for kind in [TYPE::A, TYPE::AAAA] {
            found.extend(self.ask(server, name, kind, Protocol::Udp(timeout))?.iter().filter_map(address));
        }
        found.sort();
        Ok(found)
    }

    /// Returns the IPv4 addresses of a name in the order of the answer.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn resolve_in_order(&self, server: IpAddr, name: &str) -> Result<Vec<IpAddr>, String> {
        let records = self.ask((server, PORT).into(), name, TYPE::A, Protocol::Udp(ANSWER))?;
        Ok(records.iter().filter_map(address).collect())
    }

    /// Like [`Namespace::resolve_in_order`], but over TCP.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn resolve_by_tcp(&self, server: IpAddr, name: &str) -> Result<Vec<IpAddr>, String> {
        let records = self.ask((server, PORT).into(), name, TYPE::A, Protocol::Tcp)?;
        Ok(records.iter().filter_map(address).collect())
    }

    /// Looks up the PTR records of an address.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn resolve_address(&self, server: IpAddr, address: IpAddr) -> Result<Vec<String>, String> {
        let question = match address {
            IpAddr::V4(ip) => {
                let [a, b, c, d] = ip.octets();
                format!("{d}.{c}.{b}.{a}.in-addr.arpa")
            }
            IpAddr::V6(ip) => {
                let digits = format!("{:032x}", u128::from(ip));
                digits.chars().rev().map(|digit| format!("{digit}.")).collect::<String>() + "ip6.arpa"
            }
        };
        let records = self.ask((server, PORT).into(), &question, TYPE::PTR, Protocol::Udp(ANSWER))?;
        let name = |record: &RData<'_>| if let RData::PTR(name) = record { Some(name.0.to_string()) } else { None };
        Ok(records.iter().filter_map(name).collect())
    }

    fn ask(&self, server: SocketAddr, name: &str, kind: TYPE, by: Protocol) -> Result<Vec<RData<'static>>, String> {
        let failed = |error: io::Error| format!("{server} does not answer {name}: {error}");
        let mut question = Packet::new_query(0x1234);
        question.set_flags(simple_dns::PacketFlag::RECURSION_DESIRED);
        let name = Name::new_unchecked(name);
        question.questions.push(Question::new(name.clone(), QTYPE::TYPE(kind), CLASS::IN.into(), false));
        let question = question.build_bytes_vec().map_err(|error| error.to_string())?;
        let answer = match by {
            Protocol::Udp(timeout) => self.ask_by_udp(server, &question, timeout),
            Protocol::Tcp => self.ask_by_tcp(server, &question),
        };
        let answer = answer.map_err(failed)?;
        let packet = Packet::parse(&answer).map_err(|error| format!("{server} sends an invalid answer: {error}"))?;
        Ok(packet.answers.into_iter().map(|record| record.rdata.into_owned()).collect())
    }

    fn ask_by_udp(&self, server: SocketAddr, question: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
        let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = self.enter(|| UdpSocket::bind((any, 0)))?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.send(question)?;
        let mut buffer = vec![0; 4096];
        let length = socket.recv(&mut buffer)?;
        buffer.truncate(length);
        Ok(buffer)
    }

    fn ask_by_tcp(&self, server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = self.enter(|| TcpStream::connect_timeout(&server, ANSWER))?;
        stream.set_read_timeout(Some(ANSWER))?;
        let length = u16::try_from(question.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), question].concat())?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer)?;
        Ok(answer)
    }

    /// Checks that a DNS server answers with exactly these addresses within 30 seconds. An empty list means that the
    /// name does not exist.
    ///
    /// # Panics
    /// If the response still differs after 30 seconds.
    #[track_caller]
    pub fn assert_resolves(&self, server: IpAddr, name: &str, expected: &[IpAddr]) {
        let mut expected = expected.to_vec();
        expected.sort();
        eventually(&format!("{} resolves {name} to {expected:?}", self.label()), || {
            let found = self.resolve(server, name)?;
            if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }

    /// Starts a DNS server that answers every query for an IPv4 address with `address`.
    ///
    /// # Panics
    /// If the port is in use.
    #[must_use]
    #[track_caller]
    pub fn start_dns_server(&self, address: Ipv4Addr) -> FakeDnsServer {
        self.start_dns_server_with(move |_, is_ipv4| if is_ipv4 { DnsReply::Address(address) } else { DnsReply::Empty })
    }

    /// Starts a DNS server whose replies `choose` decides, by the name and by whether the query is for type A.
    ///
    /// # Panics
    /// If the port is in use.
    #[must_use]
    #[track_caller]
    pub fn start_dns_server_with(&self, choose: impl Fn(&str, bool) -> DnsReply + Send + 'static) -> FakeDnsServer {
        let socket = self.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))).expect("listen on UDP port 53");
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a time limit");
        let stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stop);
        let worker = thread::spawn(move || {
            let mut buffer = [0; 512];
            let mut queue = Vec::new();
            while !flag.load(Ordering::Relaxed) {
                if let Ok((length, peer)) = socket.recv_from(&mut buffer)
                    && let Some((delay, answer)) = answer(&buffer[..length], &choose)
                {
                    queue.push((Instant::now() + delay, answer, peer));
                }
                for (_, answer, peer) in queue.extract_if(.., |(due, ..)| *due <= Instant::now()) {
                    let _ = socket.send_to(&answer, peer);
                }
            }
        });
        FakeDnsServer { stop, worker: Some(worker) }
    }
}

/// Builds the response to a query. Also returns how long to hold it back.
fn answer(request: &[u8], choose: &impl Fn(&str, bool) -> DnsReply) -> Option<(Duration, Vec<u8>)> {
    let request = Packet::parse(request).ok()?;
    let question = request.questions.first()?;
    let (delay, reply) = match choose(&question.qname.to_string(), question.qtype == QTYPE::TYPE(TYPE::A)) {
        DnsReply::After(delay, reply) => (delay, *reply),
        reply => (Duration::ZERO, reply),
    };

    let mut answer = Packet::new_reply(request.id());
    answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
    answer.questions.push(question.clone());
    match reply {
        DnsReply::Address(address) => {
            answer.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, RData::A(A::from(address))));
        }
        DnsReply::NoName => *answer.rcode_mut() = RCODE::NameError,
        DnsReply::Failure => *answer.rcode_mut() = RCODE::ServerFailure,
        DnsReply::Empty | DnsReply::After(..) => {}
    }
    Some((delay, answer.build_bytes_vec().ok()?))
}

fn address(record: &RData<'_>) -> Option<IpAddr> {
    match record {
        RData::A(A { address }) => Some(Ipv4Addr::from(*address).into()),
        RData::AAAA(address) => Some(Ipv6Addr::from(address.address).into()),
        _ => None,
    }
}
