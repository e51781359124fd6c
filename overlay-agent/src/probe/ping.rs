//! Pings other hosts: whether they answer, how fast, and how large packets to them may be.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{self, Instant};

use super::checksum::checksum;
use super::sockets::{Destination, KernelSockets, ProbeSocket, ProbeSockets};
use super::{IPV4_HEADER, IPV6_HEADER};

/// How often a request is sent, because requests and replies can be lost.
const INTERVAL: Duration = Duration::from_millis(150);
/// How long a near host has to answer one of five requests.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(750);
/// The length of an echo request without data.
const ECHO_HEADER: usize = 8;

/// Extends the timeout for a near host to one with this round-trip time. Queues on the way can multiply it.
pub(crate) fn extend_timeout(timeout: Duration, round_trip: Duration) -> Duration {
    timeout + round_trip * 3
}

/// Sends ICMP echo requests to a host until it answers, and returns the round-trip time. `None` if it does not answer
/// within `timeout`.
///
/// The kernel repeats a lost ARP request only after a second. So with a shorter `timeout`, a host that is not in the
/// ARP table may seem to be down.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn round_trip(host: IpAddr, timeout: Duration) -> io::Result<Option<Duration>> {
    Ok(Pinger::open(&KernelSockets, host.into(), timeout)?.echo(0).await)
}

/// Finds out how large packets to a host may be: up to `size` bytes with the IP header. `None` if it does not answer at
/// all.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn path_mtu(host: IpAddr, size: usize) -> io::Result<Option<usize>> {
    Ok(Pinger::open(&KernelSockets, host.into(), TIMEOUT)?.path_mtu(size).await)
}

/// Whether a host answers within `timeout`. Its `other` addresses are only pinged if it does not answer at once.
///
/// Without the capability `CAP_NET_RAW`, it does not.
pub(crate) async fn answers(
    sockets: Arc<dyn ProbeSockets>,
    address: IpAddr,
    others: Vec<Destination>,
    timeout: Duration,
) -> bool {
    let delayed = others.into_iter().map(|destination| (destination, INTERVAL));
    let mut pings = JoinSet::new();
    for (destination, delay) in delayed.chain([(address.into(), Duration::ZERO)]) {
        let sockets = sockets.clone();
        pings.spawn(async move {
            time::sleep(delay).await;
            let Ok(mut pinger) = Pinger::open(&*sockets, destination, timeout.saturating_sub(delay)) else {
                return false;
            };
            // Any ICMP packet of the host counts, for example "port unreachable" for its stopped agent.
            pinger.exchange(0, |_| Some(0)).await.is_some()
        });
    }

    while let Some(has_answered) = pings.join_next().await {
        if has_answered.unwrap_or_default() {
            return true;
        }
    }
    false
}

/// A socket for echo requests to one address.
pub(crate) struct Pinger {
    socket: Box<dyn ProbeSocket>,
    address: IpAddr,
    /// How long a request is repeated.
    timeout: Duration,
    /// Identifier and sequence number of the next request. Each raw socket receives the replies to all others, too.
    number: u32,
}

impl Pinger {
    /// Opens a raw socket.
    ///
    /// # Errors
    /// Without the capability `CAP_NET_RAW`.
    pub(crate) fn open(sockets: &dyn ProbeSockets, destination: Destination, timeout: Duration) -> io::Result<Self> {
        let socket = sockets.open_icmp(destination)?;
        let address = destination.address;
        socket.forbid_fragments(address)?;
        Ok(Self { socket, address, timeout, number: u32::from(rand::random::<u16>()) << 16 })
    }

    /// The round-trip time of echo requests of `size` bytes with the IP header. `None` without a reply.
    pub(crate) async fn echo(&mut self, size: usize) -> Option<Duration> {
        let address = self.address;
        let first = self.number;
        self.exchange(size, |packet| Some(reply_number(packet, address)?.wrapping_sub(first) as usize)).await
    }

    /// Finds out how large packets may be: up to `size` bytes with the IP header. `None` if no size is answered.
    pub(crate) async fn path_mtu(&mut self, size: usize) -> Option<usize> {
        loop {
            if self.echo(size).await.is_some() {
                return Some(size);
            }
            self.echo(0).await?;

            let mut largest = self.ip_header() + ECHO_HEADER;
            let mut too_large = size;
            while too_large - largest > 1 {
                let middle = largest.midpoint(too_large);
                if self.echo(middle).await.is_some() { largest = middle } else { too_large = middle }
            }
            // If this size arrives now, the host was disconnected for a moment.
            if self.echo(too_large).await.is_none() {
                return Some(largest);
            }
        }
    }

    /// Repeats a request until a packet answers one, and returns the time since that request. `answered` says which
    /// request a packet answers, counted from 0.
    async fn exchange(&mut self, size: usize, answered: impl Fn(&[u8]) -> Option<usize>) -> Option<Duration> {
        self.socket.connect(SocketAddr::new(self.address, 0)).await.ok()?;

        let mut sent: Vec<Instant> = Vec::new();
        let mut remaining = self.timeout;
        while !remaining.is_zero() {
            let request = self.next_request(size);
            sent.push(Instant::now());
            // Ignore errors: the packet is too large for the interface, or a router has refused a previous one.
            let _ = self.socket.send(&request).await;

            let reply = async {
                // The rest of a longer packet is not needed.
                let mut packet = [0; 128];
                loop {
                    // The kernel reports each error of a request once.
                    let Ok((length, _)) = self.socket.receive(&mut packet).await else { continue };
                    if let Some(time) = answered(&packet[..length]).and_then(|request| sent.get(request)) {
                        return time.elapsed();
                    }
                }
            };
            if let Ok(round_trip) = time::timeout(remaining.min(INTERVAL), reply).await {
                return Some(round_trip);
            }
            remaining = remaining.saturating_sub(INTERVAL);
        }
        None
    }

    fn next_request(&mut self, size: usize) -> Vec<u8> {
        /// `ICMP_ECHO` and `ICMPV6_ECHO_REQUEST`.
        const REQUEST4: u8 = 8;
        const REQUEST6: u8 = 128;
        let kind = if self.address.is_ipv4() { REQUEST4 } else { REQUEST6 };
        let mut request = [[kind, 0, 0, 0], self.number.to_be_bytes()].concat();
        self.number = self.number.wrapping_add(1);

        // The kernel replaces the checksum of ICMPv6. Zeros do not change it.
        let sum = checksum(&request);
        request[2..4].copy_from_slice(&sum);
        request.resize(size.saturating_sub(self.ip_header()).max(ECHO_HEADER), 0);
        request
    }

    const fn ip_header(&self) -> usize {
        if self.address.is_ipv4() { IPV4_HEADER } else { IPV6_HEADER }
    }
}

/// Identifier and sequence number of an echo reply. `None` for other packets.
fn reply_number(packet: &[u8], host: IpAddr) -> Option<u32> {
    /// `ICMP_ECHOREPLY` and `ICMPV6_ECHO_REPLY`.
    const REPLY4: u8 = 0;
    const REPLY6: u8 = 129;
    // Raw IPv4 sockets receive the IP header, too. Its length is in its first byte.
    let (start, reply) = if host.is_ipv4() { (usize::from(packet.first()? & 15) * 4, REPLY4) } else { (0, REPLY6) };
    let &[kind, _, _, _, number @ ..] = packet.get(start..)?.first_chunk::<ECHO_HEADER>()?;
    (kind == reply).then_some(u32::from_be_bytes(number))
}
