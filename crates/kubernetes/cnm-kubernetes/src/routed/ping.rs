//! Pings many addresses at once, through one raw socket.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use model::Family;
use nix::sys::socket::{setsockopt, sockopt};
use pod_tables::policy_table::PROBE_TTL;
use socket2::{Domain, Protocol, Socket, Type};
use system::monitoring::echo;

/// How long to wait for the replies after all echo requests have been sent.
const TIMEOUT: Duration = Duration::from_millis(700);
/// The size of the socket's send buffer, and of its receive buffer.
const BUFFER_BYTES: usize = 4 << 20;
/// Pass this as `size` to [`ping_all`] to send the smallest possible echo requests.
pub(super) const NO_PADDING: u32 = 0;

/// Sends one echo request from `source` to each destination, and returns the destinations that reply.
/// Each request is padded to `size` bytes, including its IP header.
///
/// Each call has a new ICMP identifier. With an earlier one, conntrack would take the pings for an established
/// connection, which a firewall that has started since then lets pass.
pub(super) fn ping_all(
    source: IpAddr,
    destinations: impl Iterator<Item = IpAddr>,
    size: u32,
) -> io::Result<BTreeSet<IpAddr>> {
    let socket = open_icmp_socket(source)?;
    let identifier = next_identifier();
    let mut awaited = BTreeSet::new();
    for destination in destinations {
        // The upper 16 bits are the ICMP identifier. The lower 16 bits are the sequence number, which is always 0.
        let mut request = echo::request(destination, u32::from(identifier) << u16::BITS);
        let ip_header_length = u32::from(Family::of(source).ip_header_length());
        request.resize(request.len().max(size.saturating_sub(ip_header_length) as usize), 0);
        // Sending fails for a destination without a route, which then counts as not replying.
        if socket.send_to(&request, (destination, 0)).is_ok() {
            awaited.insert(destination);
        }
    }

    let deadline = Instant::now() + TIMEOUT;
    let mut replied = BTreeSet::new();
    let mut packet = [0; 128];
    while !awaited.is_empty() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            break;
        }
        socket.set_read_timeout(Some(remaining))?;
        let Ok((length, sender)) = socket.recv_from(&mut packet) else { continue };
        // Any echo reply shows that its sender is reachable, so the identifier is not compared.
        if echo::reply_number(&packet[..length], sender.ip()).is_some() && awaited.remove(&sender.ip()) {
            replied.insert(sender.ip());
        }
    }
    Ok(replied)
}

/// Returns an identifier that this process has not used recently. The first one is random, because conntrack may still
/// know the pings of the previous daemon.
fn next_identifier() -> u16 {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(RandomState::new().hash_one(()) as u16));
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Opens a raw ICMP socket. It is wrapped in `UdpSocket`, whose `send_to` and `recv_from` also work on raw sockets.
fn open_icmp_socket(source: IpAddr) -> io::Result<UdpSocket> {
    let socket = match source {
        IpAddr::V4(_) => Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?,
        IpAddr::V6(_) => Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?,
    };
    if source.is_ipv6() {
        socket.set_unicast_hops_v6(PROBE_TTL.into())?;
    } else {
        socket.set_ttl_v4(PROBE_TTL.into())?;
    }
    // Enlarge the socket's buffers, so that they can hold many pings with jumbo frames. Ignore errors: for fewer or
    // smaller pings, the default size is enough.
    let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES);
    let _ = setsockopt(&socket, sockopt::SndBufForce, &BUFFER_BYTES);
    socket.bind(&SocketAddr::new(source, 0).into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identifier_does_not_return_while_conntrack_may_know_it() {
        let identifiers = BTreeSet::from_iter((0..1000).map(|_| next_identifier()));
        assert_eq!(identifiers.len(), 1000);
    }
}
