//! Pings other hosts: whether they answer, how fast, and how large packets to them may be.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use nix::{setsockopt_impl, sockopt_impl};
use tokio::net::UdpSocket;
use tokio::time::{self, Instant};

/// `ICMP_ECHO` with its checksum. Identifier and sequence number are 0.
const ECHO4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
/// `ICMPV6_ECHO_REQUEST`. The kernel adds the checksum.
const ECHO6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];
/// How often a request is sent, because requests and answers can be lost.
const INTERVAL: Duration = Duration::from_millis(150);
/// How many requests of one size are sent until it counts as too large.
const ATTEMPTS: usize = 5;

sockopt_impl!(
    /// Whether packets of an IPv4 socket may be fragmented, see ip(7).
    IpMtuDiscover,
    SetOnly,
    libc::IPPROTO_IP,
    libc::IP_MTU_DISCOVER,
    libc::c_int
);
sockopt_impl!(
    /// Whether packets of an IPv6 socket may be fragmented, see ipv6(7).
    Ipv6MtuDiscover,
    SetOnly,
    libc::IPPROTO_IPV6,
    libc::IPV6_MTU_DISCOVER,
    libc::c_int
);

sockopt_impl!(
    /// The index of the only interface by which a socket sends and receives, see socket(7).
    BindToIfindex,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_BINDTOIFINDEX,
    libc::c_int
);

/// Sends ICMP echo requests to a host until it answers, and returns the round trip time. `None` if it does not answer
/// within `timeout`.
///
/// The kernel repeats a lost ARP request only after a second. So with a shorter `timeout`, a host that is not in the
/// ARP table may seem to be down.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn round_trip(host: IpAddr, timeout: Duration) -> io::Result<Option<Duration>> {
    let socket = open_raw_socket(host)?;
    // Fails if there is no route to the host.
    if socket.connect(SocketAddr::new(host, 0)).await.is_err() {
        return Ok(None);
    }

    let request = if host.is_ipv4() { &ECHO4 } else { &ECHO6 };
    let exchange = async {
        loop {
            let start = Instant::now();
            // Ignore errors: they are those of previous requests, like "no route to host" from a router.
            let _ = socket.send(request).await;
            if time::timeout(INTERVAL, receive_packet(&socket)).await.is_ok() {
                return start.elapsed();
            }
        }
    };
    Ok(time::timeout(timeout, exchange).await.ok())
}

/// Whether a host answers within `timeout`, at its own address or through the tunnels: the first one may have changed,
/// or be behind NAT.
///
/// Without the capability `CAP_NET_RAW`, it does not.
pub(crate) async fn answers(address: IpAddr, tunnel: Option<IpAddr>, timeout: Duration) -> bool {
    let (outside, tunnel) = tokio::join!(answers_at(Some(address), timeout), answers_at(tunnel, timeout));
    outside || tunnel
}

async fn answers_at(address: Option<IpAddr>, timeout: Duration) -> bool {
    let Some(address) = address else { return false };
    matches!(round_trip(address, timeout).await, Ok(Some(_)))
}

/// Whether an address answers in an overlay. `bridge` is the index of its bridge: two overlays may have the same
/// subnet.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`, or if the bridge was deleted.
pub(crate) async fn answers_in_overlay(address: IpAddr, bridge: u32) -> io::Result<bool> {
    let socket = open_raw_socket(address)?;
    setsockopt(&socket, BindToIfindex, &bridge.cast_signed())?;
    Ok(socket.connect(SocketAddr::new(address, 0)).await.is_ok() && answers_size(&socket, address, 0).await)
}

/// Finds out how large packets to a host may be: up to `size` bytes with the IP header. `None` if it does not answer at
/// all.
///
/// # Errors
/// If no raw socket can be opened, which needs the capability `CAP_NET_RAW`.
pub async fn path_mtu(host: IpAddr, size: usize) -> io::Result<Option<usize>> {
    let socket = open_raw_socket(host)?;
    forbid_fragments(&socket, host)?;
    if socket.connect(SocketAddr::new(host, 0)).await.is_err() {
        return Ok(None);
    }

    let smallest = if host.is_ipv4() { 20 + ECHO4.len() } else { 40 + ECHO6.len() };
    loop {
        if answers_size(&socket, host, size).await {
            return Ok(Some(size));
        }
        if !answers_size(&socket, host, smallest).await {
            return Ok(None);
        }

        let (mut largest, mut too_large) = (smallest, size);
        while too_large - largest > 1 {
            let middle = largest.midpoint(too_large);
            if answers_size(&socket, host, middle).await { largest = middle } else { too_large = middle }
        }
        // If this size arrives now, the host was disconnected for a moment.
        if !answers_size(&socket, host, too_large).await {
            return Ok(Some(largest));
        }
    }
}

/// Makes the kernel and routers drop packets that are too large, instead of fragmenting them.
///
/// `IP_PMTUDISC_PROBE` also ignores the path MTU that the kernel has learnt from a router, because it may be outdated.
pub(crate) fn forbid_fragments(socket: &UdpSocket, host: IpAddr) -> nix::Result<()> {
    if host.is_ipv4() {
        return setsockopt(socket, IpMtuDiscover, &libc::IP_PMTUDISC_PROBE);
    }
    setsockopt(socket, Ipv6MtuDiscover, &libc::IPV6_PMTUDISC_PROBE)?;
    setsockopt(socket, sockopt::Ipv6DontFrag, &true)
}

/// Whether the host answers echo requests of `size` bytes with the IP header.
async fn answers_size(socket: &UdpSocket, host: IpAddr, size: usize) -> bool {
    let (header, ip_header) = if host.is_ipv4() { (ECHO4, 20) } else { (ECHO6, 40) };
    // Zeros do not change the checksum.
    let mut request = header.to_vec();
    request.resize(size.saturating_sub(ip_header).max(header.len()), 0);

    let answer = async {
        let mut packet = vec![0; size + 60];
        loop {
            // The kernel reports each error of a request once.
            let received = socket.recv(&mut packet).await;
            if received.is_ok_and(|length| is_answer(&packet[..length], host, request.len())) {
                return;
            }
        }
    };
    tokio::pin!(answer);

    for _ in 0..ATTEMPTS {
        // Fails if the packet is larger than the MTU of the interface.
        let _ = socket.send(&request).await;
        if time::timeout(INTERVAL, &mut answer).await.is_ok() {
            return true;
        }
    }
    false
}

/// Whether a packet is the answer to an echo request of `length` bytes. Answers to previous requests have another
/// length.
fn is_answer(packet: &[u8], host: IpAddr, length: usize) -> bool {
    /// `ICMP_ECHOREPLY`.
    const REPLY4: u8 = 0;
    /// `ICMPV6_ECHO_REPLY`.
    const REPLY6: u8 = 129;
    // Raw IPv4 sockets receive the IP header, too. Its length is in its first byte.
    let (start, kind) = match packet.first() {
        Some(first) if host.is_ipv4() => (usize::from(first & 15) * 4, REPLY4),
        _ => (0, REPLY6),
    };
    packet.get(start..).is_some_and(|message| message.len() == length && message[0] == kind)
}

/// Opens a raw socket for ICMP. Unlike the kernel's ping sockets, it does not depend on `net.ipv4.ping_group_range`.
fn open_raw_socket(host: IpAddr) -> io::Result<UdpSocket> {
    let (family, protocol) = match host {
        IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
        IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    // tokio has no type for raw sockets. Its UDP socket calls the same send(2) and recv(2).
    UdpSocket::from_std(socket(family, SockType::Raw, flags, protocol)?.into())
}

/// Waits for any ICMP packet of the host. The socket is connected, so those of other hosts are not received.
async fn receive_packet(socket: &UdpSocket) {
    // The kernel reports each error of a request once.
    while socket.recv(&mut [0; 128]).await.is_err() {}
}
