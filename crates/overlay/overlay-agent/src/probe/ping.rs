//! Pings other hosts, to find out whether they are up, and to measure the round-trip time and the path MTU.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use model::Family;
use system::monitoring::echo;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

use super::sockets::{Destination, KernelSockets, ProbeSocket, ProbeSockets};

/// The pause before an echo request is repeated, because requests and replies can be lost.
const INTERVAL: Duration = Duration::from_millis(150);
/// How long a nearby host may take to answer. Five echo requests are sent in this time.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(750);
/// Pass this as the packet size to send an echo request without payload. It works for IPv4 and IPv6, because a size
/// that is too small is rounded up to the length of the headers.
pub(super) const SMALLEST_SIZE: usize = 0;

/// Adds three times a host's round-trip time to `timeout`, so that a distant host gets more time to answer. One
/// round-trip time would not be enough, because a packet can take several times as long when queues on the path fill
/// up.
pub(crate) fn extend_timeout(timeout: Duration, round_trip: Duration) -> Duration {
    timeout + round_trip * 3
}

/// Sends ICMP echo requests to a host until it answers, and returns the round-trip time. Returns `None` if it does not
/// answer within `timeout`.
///
/// The kernel repeats a lost ARP request only after a second. So with a shorter `timeout`, a host that is not in the
/// ARP table may seem to be down.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn round_trip(host: IpAddr, timeout: Duration) -> io::Result<Option<Duration>> {
    Ok(Pinger::open(&KernelSockets, host.into(), timeout)?.echo(SMALLEST_SIZE).await)
}

/// Measures the path MTU to a host, up to `size` bytes including the IP header. Returns `None` if the host does not
/// answer at all.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn path_mtu(host: IpAddr, size: usize) -> io::Result<Option<usize>> {
    Ok(Pinger::open(&KernelSockets, host.into(), TIMEOUT)?.path_mtu(size).await)
}

/// Whether a host answers a ping within `timeout`. `fallbacks` are further addresses of the same host, and are pinged
/// only if `address` does not answer at once.
///
/// # Errors
/// If no fallback has answered, and no socket for `address` can be opened.
pub(crate) async fn answers(
    sockets: Arc<dyn ProbeSockets>,
    address: IpAddr,
    fallbacks: Vec<Destination>,
    timeout: Duration,
) -> io::Result<bool> {
    let delayed = fallbacks.into_iter().map(|destination| (destination, INTERVAL));
    let mut pings = JoinSet::new();
    for (destination, delay) in delayed.chain([(address.into(), Duration::ZERO)]) {
        let sockets = sockets.clone();
        pings.spawn(async move {
            time::sleep(delay).await;
            let mut pinger = match Pinger::open(&*sockets, destination, timeout.saturating_sub(delay)) {
                Ok(pinger) => pinger,
                // A fallback's bridge may have been deleted meanwhile.
                Err(_) if !delay.is_zero() => return Ok(false),
                Err(error) => return Err(error),
            };
            // Any ICMP packet from the host proves that the host is up. For example, if its agent is stopped, the host
            // answers this agent's gossip packets with "port unreachable". So count every packet as the reply to the
            // first echo request (index 0).
            Ok(pinger.exchange(SMALLEST_SIZE, |_| Some(0)).await.is_some())
        });
    }

    let mut result = Ok(false);
    while let Some(ping) = pings.join_next().await {
        match ping? {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// A socket for echo requests to one address.
pub(crate) struct Pinger {
    socket: Box<dyn ProbeSocket>,
    address: IpAddr,
    /// How long to keep repeating an unanswered echo request before giving up.
    timeout: Duration,
    /// The ICMP identifier (high 16 bits) and sequence number (low 16 bits) of the next request. The identifier is
    /// random, because a raw socket also receives the replies to other sockets.
    number: u32,
}

impl Pinger {
    /// Opens a raw ICMP socket that does not fragment its packets.
    ///
    /// # Errors
    /// If the process lacks the capability `CAP_NET_RAW`.
    pub(crate) fn open(sockets: &dyn ProbeSockets, destination: Destination, timeout: Duration) -> io::Result<Self> {
        let socket = sockets.open_icmp(destination)?;
        let address = destination.address;
        socket.forbid_fragments(address)?;
        Ok(Self { socket, address, timeout, number: u32::from(rand::random::<u16>()) << 16 })
    }

    /// Pings the host, and returns the round-trip time, or `None` if no reply arrives. `size` is the length of each
    /// echo request in bytes, including the IP header.
    pub(crate) async fn echo(&mut self, size: usize) -> Option<Duration> {
        let address = self.address;
        let first = self.number;
        // Requests are numbered consecutively, so a reply's number minus `first` is the index of the request it
        // answers.
        self.exchange(size, |packet| Some(echo::reply_number(packet, address)?.wrapping_sub(first) as usize)).await
    }

    /// Measures the path MTU by binary search, up to `size` bytes including the IP header. Returns `None` if the host
    /// does not answer at all.
    pub(crate) async fn path_mtu(&mut self, size: usize) -> Option<usize> {
        loop {
            if self.echo(size).await.is_some() {
                return Some(size);
            }
            self.echo(SMALLEST_SIZE).await?;

            let mut largest = self.ip_header_length() + echo::HEADER_LENGTH;
            let mut too_large = size;
            while too_large - largest > 1 {
                let middle = largest.midpoint(too_large);
                if self.echo(middle).await.is_some() { largest = middle } else { too_large = middle }
            }
            // Try the smallest failed size again. If it arrives now, it was lost in a brief outage and not because of
            // its size, so repeat the search.
            if self.echo(too_large).await.is_none() {
                return Some(largest);
            }
        }
    }

    /// Repeats an echo request until a reply arrives, and returns the round-trip time. `answered` maps a received
    /// packet to the index of the request that it answers.
    async fn exchange(&mut self, size: usize, answered: impl Fn(&[u8]) -> Option<usize>) -> Option<Duration> {
        self.socket.connect(SocketAddr::new(self.address, 0)).await.ok()?;

        let mut sent: Vec<Instant> = Vec::new();
        let mut remaining = self.timeout;
        while !remaining.is_zero() {
            let request = self.next_request(size);
            sent.push(Instant::now());
            // Treat a send error as a lost ping. Sending fails if the packet is too large, or if the socket reports the
            // ICMP error that a router sent for an earlier request.
            let _ = self.socket.send(&request).await;

            let reply = async {
                // Only the reply's headers are read, so it does not matter that this buffer truncates longer packets.
                let mut packet = [0; 128];
                loop {
                    // Ignore errors: the kernel reports each ICMP error only once, so this loop does not spin.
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
        let mut request = echo::request(self.address, self.number);
        self.number = self.number.wrapping_add(1);

        request.resize(size.saturating_sub(self.ip_header_length()).max(echo::HEADER_LENGTH), 0);
        request
    }

    const fn ip_header_length(&self) -> usize {
        Family::of(self.address).ip_header_length() as usize
    }
}
