//! Tests whether UDP packets pass in both directions between two hosts' VXLAN ports, and measures the path MTU. The
//! test needs no ICMP: one agent sends UDP packets ("probes"), and the other agent answers them.
//!
//! The agents cannot bind the VXLAN port, because the kernel's VXLAN socket may own it. So they read the probes from a
//! raw socket, which gets a copy of each UDP packet that has passed the firewall. A raw socket slows down all UDP
//! traffic, so it is open only during a test. The testing agent asks the other agent to open its raw socket by an
//! encrypted message, which it sends through its [`GossipSocket`].

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::status::TestedPort;
use model::Family;
use nix::libc;
use socket2::{Domain, SockFilter};
use system::log;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::sockets::{ProbeSocket, ProbeSockets};
use crate::transport::GossipSocket;

/// The timeout of a port test. It must be shorter than the five seconds that `cnm` waits for the agent's response.
const TEST_TIMEOUT: Duration = Duration::from_millis(3500);
/// How long to wait for the first response before a port counts as closed.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The pause before an unanswered probe is repeated.
const INTERVAL: Duration = Duration::from_millis(50);
/// How many probes must go unanswered before a port counts as closed. If fewer were sent before the timeout, this
/// process was starved of CPU time, and the test has no result.
const MIN_PROBES: usize = 10;
/// How many packet sizes are tried in one round of the MTU search.
const SIZES_PER_ROUND: u16 = 8;
/// The size of the first probe.
const MIN_SIZE: u16 = 80;
/// The size of the small control probe that follows each batch of MTU probes. Its response shows that the other agent
/// still answers, so larger probes were lost because of their size. Must be at least 69, an unpadded IPv6 probe.
const CONTROL_SIZE: u16 = MIN_SIZE - 1;
/// The largest MTU that is tried.
pub(crate) const MAX_MTU: u16 = 9216;
/// The MTU search ends when a probe that is one byte larger than the best size so far has been lost this many times.
const MAX_LOSSES: usize = 4;
const IPV4_HEADER: usize = Family::V4.ip_header_length() as usize;
const UDP_HEADER: usize = 8;
const VXLAN_HEADER: usize = 8;

/// A port of another host that is to be tested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PortTarget {
    /// The other host's tunnel address and VXLAN port.
    pub(crate) address: SocketAddr,
    /// The address of the other host's agent, which answers the probes.
    pub(crate) agent: SocketAddr,
}

/// What the test of one port has shown.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    Tested(TestedPort),
    /// The other agent has not acknowledged the request, so its silence says nothing about the port.
    Unacknowledged,
    /// This process lacks the capability `CAP_NET_RAW`, or got too little CPU time.
    Inconclusive,
}

/// A probe, or the response to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Probe {
    /// The random id of the test to which the probe belongs.
    test: u64,
    /// The index of the tested port among the targets of the test.
    target: u16,
    /// The size of the probe with its IP header.
    size: u16,
    is_response: bool,
}

impl Probe {
    /// Returns the probe's UDP payload. It starts with an all-zero VXLAN header, which is invalid, so that a VXLAN
    /// device on the tested port drops the probe.
    fn encode(self) -> Vec<u8> {
        let [target, size] = [self.target, self.size].map(u16::to_be_bytes);
        [&[0; VXLAN_HEADER][..], &self.test.to_be_bytes(), &target, &size, &[self.is_response.into()]].concat()
    }

    /// Decodes a UDP packet, and returns it with its destination port.
    fn decode(packet: &[u8]) -> Option<(Self, u16)> {
        let port = u16::from_be_bytes(*packet.get(2..)?.first_chunk()?);
        let (test, rest) = packet.get(UDP_HEADER + VXLAN_HEADER..)?.split_first_chunk()?;
        let &[a, b, c, d, kind] = rest.first_chunk()?;
        let target = u16::from_be_bytes([a, b]);
        let size = u16::from_be_bytes([c, d]);
        Some((Self { test: u64::from_be_bytes(*test), target, size, is_response: kind != 0 }, port))
    }
}

/// A raw socket that receives the probes of one test.
struct Listener {
    socket: Box<dyn ProbeSocket>,
    test: u64,
}

impl Listener {
    /// Opens a listener for each address family that the host has.
    fn open_all(sockets: &dyn ProbeSockets, test: u64) -> Vec<Self> {
        let mut listeners = Vec::new();
        for family in [Domain::IPV4, Domain::IPV6] {
            match Self::open(sockets, family, test) {
                Ok(listener) => listeners.push(listener),
                Err(error) => log::debug(format_args!("cannot open a raw socket for the port test: {error}")),
            }
        }
        listeners
    }

    fn open(sockets: &dyn ProbeSockets, family: Domain, test: u64) -> io::Result<Self> {
        // A raw IPv4 socket also receives the IP header. Its length is fixed, because probes have no IP options.
        let ip_header = if family == Domain::IPV4 { IPV4_HEADER } else { 0 };
        let offset = (ip_header + UDP_HEADER + VXLAN_HEADER) as u32;
        let step = |code: u32, jf, k| SockFilter::new(code as u16, 0, jf, k);
        // Accept only packets that have the upper 32 bits of the test's id after the VXLAN header.
        let filter = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, offset),
            step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, (test >> 32) as u32),
            step(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
            step(libc::BPF_RET | libc::BPF_K, 0, 0),
        ];
        Ok(Self { socket: sockets.open_raw_udp(family, &filter)?, test })
    }

    /// Waits for a probe or a response. Also returns the address for a response: the sender's IP address with the
    /// packet's destination port, which is the tested VXLAN port.
    async fn receive(&self) -> (Probe, SocketAddr) {
        let mut packet = [0; 128];
        loop {
            let Ok((length, sender)) = self.socket.receive(&mut packet).await else { continue };
            let ip_header = if sender.is_ipv4() { IPV4_HEADER } else { 0 };
            let udp = packet[..length].get(ip_header..).unwrap_or_default();
            if let Some((probe, port)) = Probe::decode(udp).filter(|(probe, _)| probe.test == self.test) {
                return (probe, SocketAddr::new(sender.ip(), port));
            }
        }
    }
}

/// Answers the probes of the tests that other hosts request, until the agent's gossip socket is closed. `requests`
/// delivers the id of each test, possibly several times.
pub(crate) async fn serve(sockets: Arc<dyn ProbeSockets>, mut requests: broadcast::Receiver<u64>) {
    let mut running: HashMap<u64, Instant> = HashMap::new();
    loop {
        let test = match requests.recv().await {
            Ok(test) => test,
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        running.retain(|_, start| start.elapsed() < TEST_TIMEOUT);
        if running.contains_key(&test) {
            continue;
        }

        running.insert(test, Instant::now());
        for listener in Listener::open_all(&*sockets, test) {
            tokio::spawn(timeout(TEST_TIMEOUT, respond(sockets.clone(), listener)));
        }
    }
}

async fn respond(sockets: Arc<dyn ProbeSockets>, listener: Listener) {
    loop {
        let (probe, sender) = listener.receive().await;
        // Send each response from a new source port. A stateful firewall then treats it as a new connection, like a
        // real VXLAN packet, so the response tests the reverse direction.
        if !probe.is_response
            && let Ok(socket) = sockets.open_udp(sender.ip())
            && socket.connect(sender).await.is_ok()
        {
            // Ignore errors: the other host reports that no response has arrived.
            let _ = socket.send(&Probe { is_response: true, ..probe }.encode()).await;
        }
    }
}

/// Tests all `targets` at once, and returns the results in the same order.
pub(crate) async fn test(sockets: &dyn ProbeSockets, gossip: &GossipSocket, targets: &[PortTarget]) -> Vec<Outcome> {
    if targets.is_empty() {
        return Vec::new();
    }

    let test = rand::random();
    let (senders, receivers): (Vec<_>, Vec<_>) = targets.iter().map(|_| mpsc::unbounded_channel()).unzip();
    let senders: Arc<[_]> = senders.into();
    let mut listeners = JoinSet::new();
    for listener in Listener::open_all(sockets, test) {
        let senders = senders.clone();
        listeners.spawn(async move {
            loop {
                let (probe, _) = listener.receive().await;
                if probe.is_response
                    && let Some(sender) = senders.get(usize::from(probe.target))
                {
                    // Ignore the error: the test of this port has ended already.
                    let _ = sender.send(probe.size);
                }
            }
        });
    }
    if listeners.is_empty() {
        return vec![Outcome::Inconclusive; targets.len()];
    }

    let mut running = Vec::new();
    for ((&PortTarget { address, agent }, responses), target) in targets.iter().zip(receivers).zip(0..) {
        let probe = Probe { test, target, size: 0, is_response: false };
        let tester = sockets.open_udp(address.ip()).map(|socket| PortTester { socket, address, probe, responses });
        let gossip = gossip.clone();
        running.push(tokio::spawn(async move {
            let Ok(tester) = tester else { return closed_port(address) };
            tester.test(&gossip, agent).await
        }));
    }
    let mut results = Vec::new();
    for task in running {
        results.push(task.await.unwrap_or(Outcome::Inconclusive));
    }
    results
}

const fn closed_port(address: SocketAddr) -> Outcome {
    Outcome::Tested(TestedPort { address, open: false, path_mtu: None, round_trip_seconds: None })
}

/// Tests one VXLAN port: sends the probes, and receives their responses.
struct PortTester {
    socket: Box<dyn ProbeSocket>,
    address: SocketAddr,
    /// The template for this port's probes, which differ only in their size.
    probe: Probe,
    /// The sizes of the probes that the other agent has answered.
    responses: mpsc::UnboundedReceiver<u16>,
}

impl PortTester {
    /// Tests the VXLAN port and its path MTU. Through `gossip`, asks the other host's `agent` to answer the probes.
    async fn test(mut self, gossip: &GossipSocket, agent: SocketAddr) -> Outcome {
        let start = Instant::now();
        let address = self.address;
        if self.socket.connect(address).await.is_err() {
            return closed_port(address);
        }

        // Each probe has a different size, so that a response can be matched with its probe for the round-trip time.
        let mut sent = Vec::new();
        let (smallest, round_trip) = loop {
            let is_acknowledged = gossip.statistics().handshakes.get(&agent).is_some_and(|time| *time > start);
            if start.elapsed() > FIRST_RESPONSE_TIMEOUT {
                if sent.len() < MIN_PROBES {
                    return Outcome::Inconclusive;
                }
                return if is_acknowledged { closed_port(address) } else { Outcome::Unacknowledged };
            }
            gossip.request_port_test(agent, self.probe.test);
            // A handshake takes the request's way, and agents of all versions answer it.
            if !is_acknowledged && sent.len() >= MIN_PROBES / 2 {
                gossip.send_handshake(agent);
            }
            let size = MIN_SIZE + sent.len() as u16;
            sent.push(Instant::now());
            self.send(size).await;
            if let Ok(Some(size)) = timeout(INTERVAL, self.responses.recv()).await
                && let Some(time) = size.checked_sub(MIN_SIZE).and_then(|number| sent.get(usize::from(number)))
            {
                break (size, time.elapsed());
            }
        };

        let search = self.find_mtu(smallest, INTERVAL.max(round_trip * 2));
        let path_mtu = timeout_at(start + TEST_TIMEOUT, search).await.ok().flatten().map(u32::from);
        let round_trip_seconds = Some(round_trip.as_secs_f64());
        Outcome::Tested(TestedPort { address, open: true, path_mtu, round_trip_seconds })
    }

    async fn send(&self, size: u16) {
        let ip_header = usize::from(Family::of(self.address.ip()).ip_header_length());
        let mut payload = Probe { size, ..self.probe }.encode();
        payload.resize(usize::from(size) - ip_header - UDP_HEADER, 0);
        // Retry once: if an earlier probe caused an ICMP error, send(2) returns that error instead of sending.
        if self.socket.send(&payload).await.is_err() {
            let _ = self.socket.send(&payload).await;
        }
    }

    /// Sends probes of the ascending `sizes`, then a probe of [`CONTROL_SIZE`]. Returns the sizes that were answered
    /// within `pause`. Stops waiting as soon as the largest probe is answered.
    async fn send_round(&mut self, sizes: &[u16], pause: Duration) -> Vec<u16> {
        for &size in sizes.iter().chain(&[CONTROL_SIZE]) {
            self.send(size).await;
        }

        let end = Instant::now() + pause;
        let mut answered = Vec::new();
        while let Ok(Some(size)) = timeout_at(end, self.responses.recv()).await {
            answered.push(size);
            if Some(&size) >= sizes.last() {
                break;
            }
        }
        answered
    }

    /// Searches for the size of the largest packet that arrives without fragmentation. `largest_arrived` is a size that
    /// is known to arrive. `pause` is how long a response may take.
    async fn find_mtu(&mut self, mut largest_arrived: u16, pause: Duration) -> Option<u16> {
        self.socket.forbid_fragments(self.address.ip()).ok()?;
        let limit = self.socket.route_mtu().map_or(MAX_MTU, |mtu| mtu.min(MAX_MTU));
        largest_arrived = self.send_round(&[limit], pause).await.into_iter().fold(largest_arrived, u16::max);

        let mut upper = limit;
        let mut losses = 0;
        while largest_arrived < limit && losses < MAX_LOSSES {
            let step = (upper - largest_arrived).div_ceil(SIZES_PER_ROUND).max(1);
            let larger = (1..=SIZES_PER_ROUND).map(|number| (largest_arrived + number * step).min(limit));
            let mut sizes: Vec<u16> = [largest_arrived + 1].into_iter().chain(larger).collect();
            sizes.dedup();

            let answered = self.send_round(&sizes, pause).await;
            match answered.iter().copied().max().filter(|size| *size > largest_arrived) {
                Some(size) => {
                    upper = sizes.iter().copied().find(|other| *other > size).unwrap_or(limit);
                    largest_arrived = size;
                    losses = 0;
                }
                // Blame the packet size only if the small control probe was answered. If not, the peer may be slow.
                None => losses += usize::from(answered.contains(&CONTROL_SIZE)),
            }
        }
        Some(largest_arrived)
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
