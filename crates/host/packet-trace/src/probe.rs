//! Builds the probe that `cnm trace` and `cnm status` follow through the firewalls. Also builds the signatures by which
//! the trace's nftables rules recognise the probe and its reply.
//!
//! NAT may change every address and port, so the signatures match a random id instead. A probe carries this id in a
//! field that NAT does not change, and that shows up in the reply: TCP's sequence number, the data of an echo request,
//! or the name in a DNS query.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};

use model::Family;
use netfilter::Connection;
use pod_tables::policy_table::PROBE_TTL;
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{Icmpv4Packet, Icmpv6Packet, IpRepr, TcpPacket, UdpPacket};

use crate::tracer::{Headers, Pattern, Stop};

// The protocol numbers in the IP header.
const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ICMPV6: u8 = 58;

const UDP_HEADER_LENGTH: u16 = 8;

// TCP flags.
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

// The message types of a ping.
const ICMP_ECHO: u8 = 8;
const ICMPV6_ECHO_REQUEST: u8 = 128;

// Offsets from the start of the transport header.
const DESTINATION_PORT: u32 = 2;
const TCP_SEQUENCE: u32 = 4;
const TCP_ACKNOWLEDGEMENT: u32 = 8;
pub(crate) const TCP_FLAGS: usize = 13;
const TCP_WINDOW: usize = 14;
const ICMP_TYPE: u32 = 0;
const ICMP_DATA: u32 = 8;
const DNS_ID: u32 = 8;
const DNS_FLAGS: u32 = 10;
const DNS_ADDITIONAL_COUNT: usize = 18;
const DNS_FIRST_LABEL: u32 = 21;
/// The offset of the inner IP packet in a VXLAN packet: the length of the UDP, VXLAN and Ethernet headers.
const VXLAN_INNER_PACKET: u32 = 8 + 8 + 14;

/// The first byte of the flags in a recursive DNS query.
const DNS_QUERY: u8 = 0x01;
/// The first byte of the flags in the response to a recursive DNS query.
const DNS_RESPONSE: u8 = 0x81;
/// The base of a TCP probe's window size. The window's lower bits carry `Probe::number`, which tells successive
/// probes apart.
const BASE_WINDOW: u16 = 32768;

/// The protocol of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
pub enum Protocol {
    /// The probe is a SYN. The handshake is never completed, so the server program does not notice it.
    Tcp,
    /// The probe is a DNS query for a name that does not exist. A DNS server replies to it; other UDP servers may not.
    Udp,
    /// The probe is an echo request.
    Icmp,
}

impl Protocol {
    /// Returns the protocol if it has ports.
    #[must_use]
    pub const fn with_ports(self) -> Option<model::Protocol> {
        match self {
            Self::Tcp => Some(model::Protocol::Tcp),
            Self::Udp => Some(model::Protocol::Udp),
            Self::Icmp => None,
        }
    }
}

/// The role of a traced packet in the probe's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// The probe itself.
    Request,
    Reply,
    /// An ICMP error about the request.
    IcmpError,
    /// A packet that rejects the server's reply to the probe: the client's TCP reset, or an ICMP error about that
    /// reply.
    Abort,
}

/// A byte pattern that identifies one kind of traced packet, such as the probe or its reply.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Signature {
    pub(crate) role: Role,
    /// Whether `pattern` matches the packet in its VXLAN encapsulation, rather than the plain packet.
    pub(crate) is_tunnelled: bool,
    pub(crate) pattern: Pattern,
}

/// A test packet that looks like the first packet of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    pub(crate) protocol: Protocol,
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// The random value by which the trace recognises this packet and its reply, even after NAT.
    pub(crate) id: u32,
    /// A serial number that distinguishes successive TCP or UDP probes. These probes may all carry the same `id`, so
    /// that one set of nftables rules matches them all.
    ///
    /// A TCP probe stores the number in its window size, and a UDP probe in the field ARCOUNT of its DNS query. A
    /// non-zero ARCOUNT makes the query invalid, but that is harmless. Only `cnm status` uses non-zero numbers, and it
    /// drops its probes before they reach a server.
    pub(crate) number: u16,
    /// The length to which a UDP or ICMP packet is padded, including its IP header.
    pub(crate) size: u16,
}

pub(crate) fn random() -> u32 {
    RandomState::new().hash_one(()) as u32
}

/// Returns a random port above Linux's default range for clients, so that a real connection is unlikely to have it.
pub(crate) fn random_port() -> u16 {
    61_000 + random() as u16 % 4_000
}

impl Probe {
    /// Builds the IP packet that opens the connection.
    pub(crate) fn request(&self) -> Vec<u8> {
        match self.protocol {
            Protocol::Tcp => self.tcp_packet(self.id, 0, SYN),
            Protocol::Udp => self.dns_packet(DNS_QUERY),
            Protocol::Icmp => {
                let id = self.id.to_be_bytes();
                // The first four bytes are the type, code and checksum. `id` follows twice: once in place of the
                // identifier and sequence number, and once as the data.
                let echo = [[self.echo_request_type(), 0, 0, 0], id, id].concat();
                ip_packet(self.source.ip(), self.destination.ip(), self.icmp_protocol(), self.pad(echo, 0))
            }
        }
    }

    /// Builds the reply that a TCP or UDP server would send. `headers` are the probe's headers as the server would see
    /// them, after any NAT.
    pub(crate) fn reply_to(&self, headers: &Headers) -> Vec<u8> {
        let reversed = Self { source: headers.destination, destination: headers.source, size: 0, ..*self };
        match self.protocol {
            // The trace recognises the request by its sequence number, `id`. The reply needs a different sequence
            // number, so invert the bits of `id`.
            Protocol::Tcp => reversed.tcp_packet(!self.id, self.id.wrapping_add(1), SYN | ACK),
            _ => reversed.dns_packet(DNS_RESPONSE),
        }
    }

    /// Builds the TCP reset that makes the server forget the probe.
    pub(crate) fn reset(&self) -> Vec<u8> {
        self.tcp_packet(self.id.wrapping_add(1), 0, RST)
    }

    /// Returns the probe's connection, as conntrack knows it. `None` for ICMP.
    pub(crate) fn connection(&self) -> Option<Connection> {
        Some(Connection { protocol: self.protocol.with_ports()?, source: self.source, destination: self.destination })
    }

    /// Whether the `headers` of a traced packet contain this probe's serial number (`number`).
    pub(crate) fn has_number_of(&self, headers: &Headers) -> bool {
        let offset = if self.protocol == Protocol::Tcp { TCP_WINDOW } else { DNS_ADDITIONAL_COUNT };
        headers.transport[offset..offset + 2] == self.encoded_number()
    }

    /// Returns the byte patterns by which the trace recognises this probe and the packets that result from it. These
    /// packets are replies, ICMP errors, TCP resets, and VXLAN packets that carry one of them.
    pub(crate) fn signatures(&self) -> Vec<Signature> {
        let id = self.id.to_be_bytes().to_vec();
        let next_sequence = self.id.wrapping_add(1).to_be_bytes().to_vec();
        // For UDP and ICMP, this pattern for the reply also matches the request. The first matching pattern decides a
        // packet's role, so the returned list must have `request` before `reply`.
        let reply = match self.protocol {
            Protocol::Tcp => pattern(TCP, [(TCP_ACKNOWLEDGEMENT, next_sequence.clone())]),
            Protocol::Udp => pattern(UDP, [(DNS_FIRST_LABEL, self.dns_label()), (DNS_ID, self.dns_id())]),
            Protocol::Icmp => pattern(self.icmp_protocol(), [(ICMP_DATA, id.clone())]),
        };
        let mut request = reply.clone();
        match self.protocol {
            Protocol::Tcp => request.fields = vec![(TCP_SEQUENCE, id)],
            Protocol::Udp => request.fields.push((DNS_FLAGS, vec![DNS_QUERY])),
            Protocol::Icmp => request.fields.push((ICMP_TYPE, vec![self.echo_request_type()])),
        }

        let plain = |role, pattern| Signature { role, is_tunnelled: false, pattern };
        let mut signatures = Vec::new();
        if self.protocol == Protocol::Udp {
            // A UDP probe is a DNS query, and only a DNS server repeats the probe's id in the reply. Recognise the
            // replies of other servers by their destination: the probe's source address and port.
            let to_port = pattern(UDP, [(DESTINATION_PORT, self.source.port().to_be_bytes().to_vec())]);
            signatures.push(plain(Role::Reply, Pattern { destination: Some(self.source.ip()), ..to_port }));
        }
        for (role, error_role, pattern) in
            [(Role::Request, Role::IcmpError, request), (Role::Reply, Role::Abort, reply)]
        {
            // An ICMP error quotes the packet that has caused it, so it contains that packet's pattern.
            let error = self.enclose(&pattern, self.icmp_protocol(), ICMP_DATA);
            for (role, pattern) in [(error_role, error), (role, pattern)] {
                let in_tunnel = self.enclose(&pattern, UDP, VXLAN_INNER_PACKET);
                signatures.push(Signature { role, is_tunnelled: true, pattern: in_tunnel });
                signatures.push(plain(role, pattern));
            }
        }
        if self.protocol == Protocol::Tcp {
            // The client's TCP reset in response to the server's SYN-ACK has the sequence number `id + 1`.
            signatures.push(plain(Role::Abort, pattern(TCP, [(TCP_SEQUENCE, next_sequence)])));
        }
        signatures
    }

    /// Returns a pattern for an ICMP error or a VXLAN packet that carries an IP packet matching `inner`. That IP packet
    /// begins `offset` bytes after the start of the outer transport header.
    fn enclose(&self, inner: &Pattern, protocol: u8, offset: u32) -> Pattern {
        let start = offset + u32::from(self.ip_header_length());
        pattern(protocol, inner.fields.iter().map(|(offset, bytes)| (start + offset, bytes.clone())))
    }

    /// Builds an IP packet with a TCP segment without data, from the probe's source to its destination.
    fn tcp_packet(&self, sequence: u32, acknowledgement: u32, flags: u8) -> Vec<u8> {
        /// The option `mss 1460`. Some firewalls drop a SYN without it.
        const MSS: [u8; 4] = [2, 4, 0x05, 0xb4];
        /// The length of the TCP header with the MSS option, in 32-bit words.
        const HEADER_WORDS: u8 = 6;
        let mut segment = [self.source.port(), self.destination.port()].map(u16::to_be_bytes).concat();
        segment.extend(sequence.to_be_bytes());
        segment.extend(acknowledgement.to_be_bytes());
        segment.extend([HEADER_WORDS << 4, flags]);
        segment.extend(self.encoded_number());
        // Zeros for the checksum, which `ip_packet` fills in, and for the urgent pointer.
        segment.extend([0; 4]);
        segment.extend(MSS);
        ip_packet(self.source.ip(), self.destination.ip(), TCP, segment)
    }

    /// Builds a UDP packet with a DNS message about the A record of a name like `1a2b3c4d.invalid`. The first label is
    /// the probe's `id` in hexadecimal.
    fn dns_packet(&self, flags: u8) -> Vec<u8> {
        let mut message = self.dns_id();
        // The flags, QDCOUNT 1, ANCOUNT 0 and NSCOUNT 0.
        message.extend([flags, 0, 0, 1, 0, 0, 0, 0]);
        message.extend(self.encoded_number());
        message.push(self.dns_label().len() as u8);
        message.extend(self.dns_label());
        // The label `invalid`, the end of the name, the type A and the class IN.
        message.extend(b"\x07invalid\0\0\x01\0\x01");
        udp_packet(self.source, self.destination, &self.pad(message, UDP_HEADER_LENGTH))
    }

    /// Appends zeros, so that the IP packet gets the probe's size. `header_length` is the length of the transport
    /// header, or 0 if `data` already includes that header.
    fn pad(&self, mut data: Vec<u8>, header_length: u16) -> Vec<u8> {
        let length = self.size.saturating_sub(self.ip_header_length() + header_length);
        data.resize(data.len().max(length.into()), 0);
        data
    }

    /// Returns the probe's serial number as it appears in the packet: in TCP's window size, or in the DNS field
    /// ARCOUNT.
    fn encoded_number(&self) -> [u8; 2] {
        let number = if self.protocol == Protocol::Tcp { BASE_WINDOW | self.number } else { self.number };
        number.to_be_bytes()
    }

    /// Returns the message id of the probe's DNS query: the first two bytes of `id`.
    ///
    /// The trace matches this message id in addition to the queried name, because most DNS servers change the id when
    /// they forward a query. `Session::query_port` deals with the other servers.
    fn dns_id(&self) -> Vec<u8> {
        self.id.to_be_bytes()[..2].to_vec()
    }

    /// Returns the first label of the name in the probe's DNS query: `id` as eight hexadecimal digits.
    fn dns_label(&self) -> Vec<u8> {
        format!("{:08x}", self.id).into_bytes()
    }

    const fn ip_header_length(&self) -> u16 {
        Family::of(self.source.ip()).ip_header_length()
    }

    const fn icmp_protocol(&self) -> u8 {
        if self.source.is_ipv6() { ICMPV6 } else { ICMP }
    }

    const fn echo_request_type(&self) -> u8 {
        if self.source.is_ipv6() { ICMPV6_ECHO_REQUEST } else { ICMP_ECHO }
    }
}

/// Returns a pattern for packets of the IP protocol `protocol`. Each item of `fields` is an offset from the start of
/// the transport header, and the bytes that the packet must have there.
fn pattern(protocol: u8, fields: impl IntoIterator<Item = (u32, Vec<u8>)>) -> Pattern {
    Pattern { protocol, fields: fields.into_iter().collect(), destination: None, stop: Stop::Never }
}

/// Builds an IP packet with a UDP datagram.
pub(crate) fn udp_packet(source: SocketAddr, destination: SocketAddr, data: &[u8]) -> Vec<u8> {
    let length = UDP_HEADER_LENGTH + data.len() as u16;
    // The header ends with the checksum, which `ip_packet` fills in.
    let mut datagram = [source.port(), destination.port(), length, 0].map(u16::to_be_bytes).concat();
    datagram.extend(data);
    ip_packet(source.ip(), destination.ip(), UDP, datagram)
}

/// Builds an IP packet that must not be fragmented, and fills in the checksum of its TCP, UDP or ICMP `payload`. Both
/// addresses must have the same family.
fn ip_packet(source: IpAddr, destination: IpAddr, protocol: u8, mut payload: Vec<u8>) -> Vec<u8> {
    let header = IpRepr::new(source.into(), destination.into(), protocol.into(), payload.len(), PROBE_TTL);
    match (protocol, &header) {
        (TCP, _) => TcpPacket::new_unchecked(&mut payload).fill_checksum(&source.into(), &destination.into()),
        (UDP, _) => UdpPacket::new_unchecked(&mut payload).fill_checksum(&source.into(), &destination.into()),
        (_, IpRepr::Ipv4(_)) => Icmpv4Packet::new_unchecked(&mut payload).fill_checksum(),
        (_, IpRepr::Ipv6(ip)) => Icmpv6Packet::new_unchecked(&mut payload).fill_checksum(&ip.src_addr, &ip.dst_addr),
    }

    let mut packet = vec![0; header.header_len()];
    header.emit(&mut packet, &ChecksumCapabilities::default());
    packet.extend(payload);
    packet
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_tracer_reads_the_headers_of_a_built_packet(address: IpAddr, ports: [u16; 2], data: Vec<u8>) {
            let source = SocketAddr::new(address, ports[0]);
            let destination = SocketAddr::new(linux::outside_address(model::Family::of(address)), ports[1]);
            let packet = udp_packet(source, destination, &data);
            let (ip, transport) = packet.split_at(if address.is_ipv6() { 40 } else { 20 });
            let headers = Headers::parse(ip, transport).unwrap();
            prop_assert_eq!((headers.source, headers.destination), (source, destination));
            prop_assert_eq!(headers.length as usize, packet.len());
            for length in 0..ip.len() {
                prop_assert!(Headers::parse(&ip[..length], transport).is_none());
            }
        }
    }
}
