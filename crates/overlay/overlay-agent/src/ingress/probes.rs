//! Health checks for ingress ports. The checks find the TCP ports on which a local container is not listening, so that
//! the load balancing can avoid that container for those ports.
//!
//! A check sends a SYN from this host's gateway address to a container's port. If the container replies with SYN-ACK,
//! the host's kernel resets the connection, so the application never sees it. A port counts as closed only if the
//! container replies with RST, and not if the container's firewall drops the probe or rejects it by ICMP.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::libc::{BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
use smoltcp::wire::{TCP_HEADER_LEN, TcpPacket, TcpSeqNumber};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use system::log;

use crate::problem::Problem;

/// A port stops counting as closed after more than this number of unanswered probes in a row.
///
/// If the RSTs stop, the port may be open behind a firewall that drops the probes.
const MAX_UNANSWERED: u8 = 4;
/// How many probes are sent before the replies are read. The replies must fit into the socket's buffer.
const MAX_UNREAD: usize = 64;

/// The SYN bit in the flags of a TCP header.
const SYN: u8 = 2;
/// The RST bit in the flags of a TCP header.
const RST: u8 = 4;
/// The offset of the flags in a TCP header.
const FLAGS_OFFSET: usize = 13;

/// An address of this host in an overlay, from which probes are sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Gateway {
    /// Interface index of the overlay's bridge.
    pub(super) link: u32,
    /// Name of the overlay's bridge.
    pub(super) device: String,
    pub(super) address: IpAddr,
}

/// The health checks of all overlays on this host.
#[derive(Default)]
pub(super) struct Probes {
    gateways: BTreeMap<Gateway, Prober>,
    /// Whether a port has opened or closed since the last call of [`Probes::probe_all`].
    has_changed: bool,
}

/// The socket and the results of the TCP health checks that are sent from one gateway address.
#[derive(Default)]
struct Prober {
    /// `None` as long as the socket cannot be opened, for example because the gateway's IPv6 address is still
    /// tentative.
    socket: Option<SynSocket>,
    targets: BTreeSet<SocketAddr>,
    /// The ports that count as closed, because they have replied to a probe with RST. The value counts the unanswered
    /// probes since the last RST (see [`MAX_UNANSWERED`]).
    closed: BTreeMap<SocketAddr, u8>,
    /// The ports that cannot be probed: this host's firewall has refused the last probe.
    blocked: BTreeSet<SocketAddr>,
}

impl Probes {
    /// Replaces the ports to probe. New ports are probed at once, so that a port is not advertised as open before the
    /// container listens.
    pub(super) fn set_targets(&mut self, targets: BTreeMap<Gateway, BTreeSet<SocketAddr>>) {
        let mut previous = std::mem::take(&mut self.gateways);
        for (gateway, targets) in targets {
            let mut prober = previous.remove(&gateway).unwrap_or_default();
            let new = &targets - &prober.targets;
            let closed_before = prober.closed.len();
            prober.closed.retain(|target, _| targets.contains(target));
            prober.blocked.retain(|target| targets.contains(target));
            prober.targets = targets;

            self.has_changed |= prober.closed.len() < closed_before;
            self.has_changed |= !new.is_empty() && prober.probe(&gateway, &new);
            self.gateways.insert(gateway, prober);
        }
        // The gateways that are still in `previous` are not probed any more. If one of them had closed ports, these
        // ports stop counting as closed, so report a change.
        self.has_changed |= previous.values().any(|prober| !prober.closed.is_empty());
    }

    /// Probes all ports. Returns whether any port has opened or closed since the last call.
    pub(super) fn probe_all(&mut self) -> bool {
        for (gateway, prober) in &mut self.gateways {
            self.has_changed |= prober.probe(gateway, &prober.targets.clone());
        }
        std::mem::take(&mut self.has_changed)
    }

    /// Returns one problem for each gateway address whose probes this host's firewall blocks.
    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.gateways.iter().filter_map(|(Gateway { device, .. }, prober)| {
            let target = prober.blocked.first()?;
            Some(Problem::error(
                format!(
                    "this host's firewall blocks the ingress health checks that cnm sends to {target}, so connections \
                     may be sent to a container on {device} even if it is not listening"
                ),
                format!("let the host send TCP packets through {device}; with ufw: ufw allow out on {device}"),
            ))
        })
    }

    /// Whether the probes have found that `target` refuses connections. `link` is the ifindex of the container's
    /// bridge.
    pub(super) fn is_closed(&self, link: u32, target: SocketAddr) -> bool {
        self.gateways.iter().any(|(gateway, prober)| gateway.link == link && prober.closed.contains_key(&target))
    }
}

impl Prober {
    /// Probes `targets`. Returns whether any port has opened or closed.
    ///
    /// This function does not wait for replies. They have normally arrived by the time send(2) returns, because the
    /// kernel delivers the probe to the container and sends the reply within that system call. A reply that arrives
    /// later is read by the next call of this function.
    fn probe(&mut self, gateway: &Gateway, targets: &BTreeSet<SocketAddr>) -> bool {
        if self.socket.is_none() {
            let socket = SynSocket::open(gateway);
            self.socket = socket
                .inspect_err(|error| log::debug(format_args!("cannot probe ports on {}: {error}", gateway.device)))
                .ok();
        }
        let Some(socket) = &self.socket else { return false };
        let before: Vec<SocketAddr> = self.closed.keys().copied().collect();

        self.closed.retain(|target, unanswered| {
            *unanswered += u8::from(targets.contains(target));
            *unanswered <= MAX_UNANSWERED
        });
        for batch in Vec::from_iter(targets).chunks(MAX_UNREAD) {
            for &&target in batch {
                // A permission error means that this host's firewall has blocked the probe. Ignore other errors: they
                // have the same effect as a probe that gets no reply.
                if socket.send(target).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
                    self.blocked.insert(target);
                } else {
                    self.blocked.remove(&target);
                }
            }
            for (target, flags) in socket.replies().filter(|(target, _)| self.targets.contains(target)) {
                if flags & RST != 0 {
                    self.closed.insert(target, 0);
                } else if flags & SYN != 0 {
                    self.closed.remove(&target);
                }
            }
        }
        !self.closed.keys().eq(&before)
    }
}

/// Sends SYN segments, and receives the replies.
struct SynSocket {
    /// A raw TCP socket. It is stored as a `UdpSocket` because the standard library has no type for raw sockets, and
    /// `UdpSocket`'s `send_to` and `recv_from` make the right system calls.
    raw: UdpSocket,
    source: SocketAddr,
    /// A bound TCP socket that keeps other programs from using the source port.
    _reservation: Socket,
}

impl SynSocket {
    fn open(gateway: &Gateway) -> io::Result<Self> {
        let address = SocketAddr::new(gateway.address, 0);
        let reservation = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        reservation.bind(&address.into())?;
        let source = reservation.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;

        let raw = Socket::new(Domain::for_address(address), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
        raw.attach_filter(&destination_port_filter(source))?;
        raw.bind_device(Some(gateway.device.as_bytes()))?;
        raw.bind(&address.into())?;
        Ok(Self { raw: raw.into(), source, _reservation: reservation })
    }

    fn send(&self, target: SocketAddr) -> io::Result<usize> {
        self.raw.send_to(&syn_segment(self.source, target, rand::random()), (target.ip(), 0))
    }

    /// Returns the sender and the TCP flags of each reply that has arrived.
    fn replies(&self) -> impl Iterator<Item = (SocketAddr, u8)> {
        std::iter::from_fn(|| {
            // 80 bytes hold the longest IPv4 header (60 bytes) and the fixed part of the TCP header (20 bytes).
            let mut packet = [0; 80];
            let (_, sender) = self.raw.recv_from(&mut packet).ok()?;
            // Raw IPv4 sockets receive the IP header, too. Its length is in its first byte.
            let ip_header_length = if sender.is_ipv4() { usize::from(packet[0] & 0x0f) * 4 } else { 0 };
            let segment = &packet[ip_header_length..];
            let source_port = u16::from_be_bytes([segment[0], segment[1]]);
            Some((SocketAddr::new(sender.ip(), source_port), segment[FLAGS_OFFSET]))
        })
    }
}

/// Returns a socket filter for the segments to one port. Without it, a raw socket receives all TCP packets to its
/// address.
fn destination_port_filter(address: SocketAddr) -> [SockFilter; 5] {
    const DESTINATION_PORT_OFFSET: u32 = 2;
    // Register X gets the offset of the TCP header: the length of the IPv4 header, or 0 for IPv6.
    let load_offset = if address.is_ipv4() { BPF_LDX | BPF_B | BPF_MSH } else { BPF_LDX | BPF_IMM };
    [
        SockFilter::new(load_offset as u16, 0, 0, 0),
        // Load the destination port. Accept the whole packet if that is `address`'s port, and drop it otherwise.
        SockFilter::new((BPF_LD | BPF_H | BPF_IND) as u16, 0, 0, DESTINATION_PORT_OFFSET),
        SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, 1, address.port().into()),
        SockFilter::new(BPF_RET as u16, 0, 0, u32::MAX),
        SockFilter::new(BPF_RET as u16, 0, 0, 0),
    ]
}

/// Returns a TCP header with the flag SYN and no options. Both addresses must have the same IP family.
fn syn_segment(source: SocketAddr, target: SocketAddr, sequence_number: i32) -> [u8; TCP_HEADER_LEN] {
    let mut segment = TcpPacket::new_unchecked([0; TCP_HEADER_LEN]);
    segment.set_src_port(source.port());
    segment.set_dst_port(target.port());
    segment.set_seq_number(TcpSeqNumber(sequence_number));
    segment.set_header_len(TCP_HEADER_LEN as u8);
    segment.set_syn(true);
    segment.set_window_len(u16::MAX);
    segment.fill_checksum(&source.ip().into(), &target.ip().into());
    segment.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_is_a_syn_with_a_checksum_in_both_families() {
        for (source, target) in [("0.0.0.1:3", "0.0.0.2:4"), ("[::1]:3", "[::2]:4")] {
            let segment = syn_segment(source.parse().unwrap(), target.parse().unwrap(), 5);
            assert_eq!(segment, [0, 3, 0, 4, 0, 0, 0, 5, 0, 0, 0, 0, 0x50, SYN, 0xff, 0xff, 0xaf, 0xd4, 0, 0]);
        }
    }
}
