//! Tests whether UDP packets reach a port of another host and the same port of this one, and how large they may be.
//!
//! The port belongs to the kernel's VXLAN socket, or to nothing. So both agents read the probes from a raw socket,
//! which gets a copy of what has passed the firewall. It slows down all UDP packets, so it is open only during a test,
//! which one agent requests from the other by an encrypted message. No ICMP is needed.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::status::TestedPort;
use nix::libc;
use nix::sys::socket::{getsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::ping::forbid_fragments;
use crate::transport::Port;

/// How long a test may take. `cnm` waits for five seconds.
const TEST_TIME: Duration = Duration::from_millis(3500);
/// How long a port may need for its first response.
const OPEN_TIME: Duration = Duration::from_millis(2500);
/// How often a probe is repeated, at most.
const INTERVAL: Duration = Duration::from_millis(50);
/// How many sizes are tried at once.
const SIZES: u16 = 8;
/// The size of the smallest probe. It has room for the IPv6 header.
const MIN_SIZE: u16 = 80;
/// The largest MTU that is tried.
pub(crate) const MAX_MTU: u16 = 9216;
/// The length of a UDP header, and that of a VXLAN header.
const HEADER: usize = 8;

/// A probe, or the response to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Probe {
    test: u64,
    /// The position of the tested port among all of the test.
    target: u16,
    /// The size of the probe with its IP header.
    size: u16,
    is_response: bool,
}

impl Probe {
    /// The UDP payload. It begins like a VXLAN packet without a VNI, which VXLAN devices drop.
    fn encode(self) -> Vec<u8> {
        let [target, size] = [self.target, self.size].map(u16::to_be_bytes);
        [&[0; HEADER][..], &self.test.to_be_bytes(), &target, &size, &[self.is_response.into()]].concat()
    }

    /// Decodes a UDP packet, and returns it with its destination port.
    fn decode(packet: &[u8]) -> Option<(Self, u16)> {
        let port = u16::from_be_bytes(*packet.get(2..)?.first_chunk()?);
        let (test, rest) = packet.get(2 * HEADER..)?.split_first_chunk()?;
        let &[a, b, c, d, kind] = rest.first_chunk()?;
        let (target, size) = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
        Some((Self { test: u64::from_be_bytes(*test), target, size, is_response: kind != 0 }, port))
    }
}

/// A raw socket that receives the probes of one test.
struct Listener {
    socket: UdpSocket,
    test: u64,
}

impl Listener {
    /// Opens one for each address family that the host has.
    fn open_all(test: u64) -> Vec<Self> {
        let opened = [Domain::IPV4, Domain::IPV6].map(|family| Self::open(family, test));
        opened
            .into_iter()
            .filter_map(|listener| listener.inspect_err(|error| debug!("port test: {error}")).ok())
            .collect()
    }

    fn open(family: Domain, test: u64) -> io::Result<Self> {
        let socket = Socket::new(family, Type::RAW.nonblocking(), Some(Protocol::UDP))?;

        // IPv4 sockets also receive the IP header, to which no probe adds options.
        let offset = if family == Domain::IPV4 { 20 } else { 0 } + 2 * HEADER as u32;
        let step = |code: u32, jf, k| SockFilter::new(code as u16, 0, jf, k);
        socket.attach_filter(&[
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, offset),
            step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, (test >> 32) as u32),
            step(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
            step(libc::BPF_RET | libc::BPF_K, 0, 0),
        ])?;
        Ok(Self { socket: UdpSocket::from_std(socket.into())?, test })
    }

    /// Waits for a probe or a response. Returns it with its sender and its destination port.
    async fn receive(&self) -> (Probe, SocketAddr) {
        let mut packet = [0; 128];
        loop {
            let Ok((length, sender)) = self.socket.recv_from(&mut packet).await else { continue };
            let udp = packet[..length].get(if sender.is_ipv4() { 20 } else { 0 }..).unwrap_or_default();
            if let Some((probe, port)) = Probe::decode(udp).filter(|(probe, _)| probe.test == self.test) {
                return (probe, SocketAddr::new(sender.ip(), port));
            }
        }
    }
}

/// Opens a socket with a new port, so that no firewall takes its packets for responses.
async fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Answers the probes of the tests that other hosts request, until the agent's port is closed.
pub(crate) async fn serve(mut requests: broadcast::Receiver<u64>) {
    let mut running: HashMap<u64, Instant> = HashMap::new();
    loop {
        let test = match requests.recv().await {
            Ok(test) => test,
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        running.retain(|_, start| start.elapsed() < TEST_TIME);
        if running.contains_key(&test) {
            continue;
        }

        running.insert(test, Instant::now());
        for listener in Listener::open_all(test) {
            tokio::spawn(timeout(TEST_TIME, respond(listener)));
        }
    }
}

async fn respond(listener: Listener) {
    loop {
        let (probe, sender) = listener.receive().await;
        if !probe.is_response
            && let Ok(socket) = connect(sender).await
        {
            // Ignore errors: the other host reports that no response has arrived.
            let _ = socket.send(&Probe { is_response: true, ..probe }.encode()).await;
        }
    }
}

/// Tests ports, each with the address of the agent on its host. Returns `None` without the capability `CAP_NET_RAW`.
pub(crate) async fn test(port: &Port, targets: &[(SocketAddr, SocketAddr)]) -> Option<Vec<TestedPort>> {
    let test = rand::random();
    let (senders, receivers): (Vec<_>, Vec<_>) = targets.iter().map(|_| mpsc::unbounded_channel()).unzip();
    let senders: Arc<[_]> = senders.into();
    let mut listeners = JoinSet::new();
    for listener in Listener::open_all(test) {
        let senders = senders.clone();
        listeners.spawn(async move {
            loop {
                let (probe, _) = listener.receive().await;
                if let Some(sender) = senders.get(usize::from(probe.target)).filter(|_| probe.is_response) {
                    // Fails if the test of this port has ended.
                    let _ = sender.send(probe.size);
                }
            }
        });
    }
    if listeners.is_empty() {
        return None;
    }

    let mut running = Vec::new();
    for ((&(address, agent), responses), target) in targets.iter().zip(receivers).zip(0..) {
        let probe = Probe { test, target, size: 0, is_response: false };
        running.push(tokio::spawn(test_port(port.clone(), agent, address, probe, responses)));
    }
    let mut results = Vec::new();
    for task in running {
        results.push(task.await.ok()?);
    }
    Some(results)
}

async fn test_port(
    port: Port,
    agent: SocketAddr,
    address: SocketAddr,
    probe: Probe,
    responses: mpsc::UnboundedReceiver<u16>,
) -> TestedPort {
    let start = Instant::now();
    let closed = TestedPort { address, open: false, path_mtu: None, round_trip_seconds: None };
    let Ok(socket) = connect(address).await else { return closed };
    let mut path = Path { socket, address, probe, responses, pause: INTERVAL };

    // The size tells the responses apart, so that one to an earlier probe does not shorten the time.
    let mut sent = Vec::new();
    let (smallest, round_trip) = loop {
        if start.elapsed() > OPEN_TIME {
            return closed;
        }
        port.request_port_test(agent, probe.test);
        sent.push(Instant::now());
        let size = path.send_all(&[MIN_SIZE + sent.len() as u16 - 1]).await;
        if let Some((size, time)) =
            size.and_then(|size| Some((size, sent.get(usize::from(size.checked_sub(MIN_SIZE)?))?)))
        {
            break (size, time.elapsed());
        }
    };

    path.pause = INTERVAL.max(round_trip * 2);
    let path_mtu = timeout_at(start + TEST_TIME, path.find_mtu(smallest)).await.ok().flatten();
    TestedPort {
        address,
        open: true,
        path_mtu: path_mtu.map(u32::from),
        round_trip_seconds: Some(round_trip.as_secs_f64()),
    }
}

/// The way to one port.
struct Path {
    socket: UdpSocket,
    address: SocketAddr,
    probe: Probe,
    /// The sizes of the probes that have arrived.
    responses: mpsc::UnboundedReceiver<u16>,
    /// How long to wait for a response.
    pause: Duration,
}

impl Path {
    /// Sends probes of ascending sizes. Returns the largest size for which a response arrives.
    async fn send_all(&mut self, sizes: &[u16]) -> Option<u16> {
        let headers = if self.address.is_ipv4() { 20 } else { 40 } + HEADER;
        for &size in sizes {
            let mut payload = Probe { size, ..self.probe }.encode();
            payload.resize(usize::from(size) - headers, 0);
            // The first attempt fails if the kernel reports an ICMP error of a previous probe.
            if self.socket.send(&payload).await.is_err() {
                let _ = self.socket.send(&payload).await;
            }
        }

        let (end, mut largest) = (Instant::now() + self.pause, None);
        while let Ok(Some(size)) = timeout_at(end, self.responses.recv()).await {
            largest = largest.max(Some(size));
            if sizes.len() == 1 || largest >= sizes.last().copied() {
                break;
            }
        }
        largest
    }

    /// Searches the size of the largest packet that arrives without fragmentation. `arrived` is one that does.
    async fn find_mtu(&mut self, mut arrived: u16) -> Option<u16> {
        forbid_fragments(&self.socket, self.address.ip()).ok()?;
        let route = if self.address.is_ipv4() { getsockopt(&self.socket, sockopt::IpMtu).ok() } else { None };
        let limit = route.and_then(|mtu| u16::try_from(mtu).ok()).map_or(MAX_MTU, |mtu| mtu.min(MAX_MTU));
        arrived = arrived.max(self.send_all(&[limit]).await.unwrap_or_default());

        // Each round also tries the next size. Only its repeated loss ends the search, so other losses do no harm.
        let (mut upper, mut losses) = (limit, 0);
        while arrived < limit && losses < 4 {
            let step = (upper - arrived).div_ceil(SIZES).max(1);
            let larger = (1..=SIZES).map(|number| (arrived + number * step).min(limit));
            let mut sizes: Vec<u16> = [arrived + 1].into_iter().chain(larger).collect();
            sizes.dedup();
            match self.send_all(&sizes).await.filter(|size| *size > arrived) {
                Some(size) => {
                    upper = sizes.iter().copied().find(|other| *other > size).unwrap_or(limit);
                    (arrived, losses) = (size, 0);
                }
                None => losses += 1,
            }
        }
        Some(arrived)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_probe_is_decoded_as_it_was_encoded(test: u64, target: u16, size: u16, is_response: bool, cut in 0..29_usize) {
            let probe = Probe { test, target, size, is_response };
            let packet = [vec![0, 1, 0x12, 0xb5, 0, 0, 0, 0], probe.encode()].concat();
            prop_assert_eq!(Probe::decode(&packet), Some((probe, 4789)));
            prop_assert_eq!(Probe::decode(&packet[..cut]), None);
        }
    }
}
