//! Builds and parses DHCP messages (RFC 2131), together with their UDP and IPv4 headers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;

use model::Mac;
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    ArpHardware, DHCP_CLIENT_PORT, DHCP_SERVER_PORT, DhcpFlags, DhcpOpCode, DhcpOption, DhcpPacket, EthernetAddress,
    IpProtocol, Ipv4Packet, Ipv4Repr, UdpPacket, UdpRepr,
};

/// The values of DHCP options, by option number.
pub(crate) type Options = BTreeMap<u8, Vec<u8>>;

// The numbers of DHCP options.
pub(crate) const SUBNET_MASK: u8 = 1;
pub(crate) const ROUTERS: u8 = 3;
pub(crate) const NAME_SERVERS: u8 = 6;
pub(crate) const HOST_NAME: u8 = 12;
pub(crate) const DOMAIN_NAME: u8 = 15;
pub(crate) const STATIC_ROUTES: u8 = 33;
pub(crate) const REQUESTED_ADDRESS: u8 = 50;
pub(crate) const LEASE_TIME: u8 = 51;
const OVERLOAD: u8 = 52;
pub(crate) const MESSAGE_TYPE: u8 = 53;
pub(crate) const SERVER_ID: u8 = 54;
pub(crate) const PARAMETER_REQUEST_LIST: u8 = 55;
pub(crate) const RENEWAL_TIME: u8 = 58;
pub(crate) const REBINDING_TIME: u8 = 59;
pub(crate) const VENDOR_CLASS: u8 = 60;
pub(crate) const CLIENT_ID: u8 = 61;
pub(crate) const USER_CLASS: u8 = 77;
pub(crate) const CLASSLESS_ROUTES: u8 = 121;

/// The magic cookie, which precedes the options in every DHCP message.
const MAGIC_NUMBER: u32 = 0x6382_5363;
/// The length of a DHCP message before its options, including the magic cookie.
const HEADER: usize = 240;
/// Messages are padded to this length, because some servers and relays ignore shorter ones (RFC 1542, section 2.1).
const MIN_LENGTH: usize = 300;
/// The header fields `file` and `sname`, in the order in which they are parsed. A server may put further options into
/// these fields, and then sets a bit for each such field in option 52 (overload).
///
/// Each element is (the field's bit in option 52, the field's byte range in the message).
const OVERLOADED_FIELDS: [(u8, Range<usize>); 2] = [(1, 108..236), (2, 44..108)];
const IP_HEADER: usize = 20;
const UDP_HEADER: usize = 8;

/// The type of a message (option 53).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Discover = 1,
    Offer = 2,
    Request = 3,
    Ack = 5,
    Nak = 6,
    Release = 7,
}

/// A DHCP message from the client to a server.
#[derive(Debug, Clone)]
pub(crate) struct ClientMessage<'a> {
    pub(crate) kind: Kind,
    /// The transaction id (`xid`). The server repeats it in its answer.
    pub(crate) id: u32,
    /// How long the client has been trying, in seconds.
    pub(crate) seconds: u16,
    pub(crate) mac: Mac,
    /// The client's current IP address (`ciaddr`). If it is `None`, the message asks the server to broadcast its
    /// answer.
    pub(crate) address: Option<Ipv4Addr>,
    /// The server's address for a unicast message. `None` for a broadcast.
    pub(crate) to: Option<Ipv4Addr>,
    pub(crate) options: &'a Options,
}

impl ClientMessage<'_> {
    /// Returns the IPv4 packet with the message.
    pub(crate) fn to_packet(&self) -> Vec<u8> {
        let source = self.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let destination = self.to.unwrap_or(Ipv4Addr::BROADCAST);
        // The 4 bytes are the end option (1 byte) and the message type option (3 bytes). Every other option takes 2
        // bytes for its number and length, plus its value.
        let length = HEADER + 4 + self.options.values().map(|value| 2 + value.len()).sum::<usize>();
        let length = length.max(MIN_LENGTH);
        let ip = Ipv4Repr {
            src_addr: source,
            dst_addr: destination,
            next_header: IpProtocol::Udp,
            payload_len: UDP_HEADER + length,
            hop_limit: 64,
        };
        let udp = UdpRepr { src_port: DHCP_CLIENT_PORT, dst_port: DHCP_SERVER_PORT };
        let checksums = ChecksumCapabilities::default();
        let mut packet = vec![0; IP_HEADER + UDP_HEADER + length];
        ip.emit(&mut Ipv4Packet::new_unchecked(&mut packet[..]), &checksums);
        let mut payload = UdpPacket::new_unchecked(&mut packet[IP_HEADER..]);
        udp.emit(&mut payload, &source.into(), &destination.into(), length, |bytes| self.write(bytes), &checksums);
        packet
    }

    fn write(&self, bytes: &mut [u8]) {
        let mut message = DhcpPacket::new_unchecked(bytes);
        message.set_opcode(DhcpOpCode::Request);
        message.set_hardware_type(ArpHardware::Ethernet);
        message.set_hardware_len(6);
        message.set_transaction_id(self.id);
        message.set_secs(self.seconds);
        message.set_flags(if self.address.is_none() { DhcpFlags::BROADCAST } else { DhcpFlags::empty() });
        message.set_magic_number(MAGIC_NUMBER);
        message.set_client_ip(self.address.unwrap_or(Ipv4Addr::UNSPECIFIED));
        message.set_client_hardware_address(EthernetAddress(self.mac.0));
        let mut options = message.options_mut();
        let kind = [self.kind as u8];
        let all = std::iter::once((MESSAGE_TYPE, &kind[..]))
            .chain(self.options.iter().map(|(kind, data)| (*kind, &data[..])));
        for (kind, data) in all {
            // `emit` fails only if a value is longer than 255 bytes, or the buffer is full. Neither can happen: the
            // values' lengths are checked when the configuration is read, and `to_packet` has made room for all
            // options.
            let _ = options.emit(DhcpOption { kind, data });
        }
        let _ = options.end();
    }
}

/// A DHCP message from a server to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerMessage {
    pub(crate) kind: Kind,
    /// The address that the server gives to the client.
    pub(crate) address: Ipv4Addr,
    /// The source address of the packet: the server, or a relay.
    pub(crate) sender: Ipv4Addr,
    pub(crate) options: Options,
}

impl ServerMessage {
    /// Parses an IPv4 packet. Returns `None` unless it is a DHCP reply with the transaction id `id`.
    pub(crate) fn parse(packet: &[u8], id: u32) -> Option<Self> {
        let ip = Ipv4Packet::new_checked(packet).ok().filter(|ip| ip.next_header() == IpProtocol::Udp)?;
        // Do not verify checksums: the kernel does not compute them for packets between containers on one host.
        let udp = UdpPacket::new_checked(ip.payload()).ok().filter(|udp| udp.dst_port() == DHCP_CLIENT_PORT)?;
        let message = DhcpPacket::new_checked(udp.payload()).ok()?;
        if message.transaction_id() != id
            || message.opcode() != DhcpOpCode::Reply
            || message.magic_number() != MAGIC_NUMBER
        {
            return None;
        }

        let mut options = Options::new();
        read_options(udp.payload().get(HEADER..)?, &mut options);
        let overload = options.remove(&OVERLOAD).and_then(|value| value.first().copied()).unwrap_or_default();
        for (_, field) in OVERLOADED_FIELDS.into_iter().filter(|(bit, _)| overload & bit != 0) {
            read_options(&udp.payload()[field], &mut options);
        }

        let kind = match options.get(&MESSAGE_TYPE)?[..] {
            [2] => Kind::Offer,
            [5] => Kind::Ack,
            [6] => Kind::Nak,
            _ => return None,
        };
        Some(Self { kind, address: message.your_ip(), sender: ip.src_addr(), options })
    }

    /// Returns the server's address (option 54).
    pub(crate) fn server(&self) -> Option<Ipv4Addr> {
        addresses(self.options.get(&SERVER_ID)?).next()
    }
}

/// Parses the DHCP options in `field` into `options`. Stops at the end option, or at a truncated option.
fn read_options(mut field: &[u8], options: &mut Options) {
    loop {
        field = match field {
            // Option 0 is one byte of padding. Option 255 is the end.
            [0, rest @ ..] => rest,
            [number @ 1..=254, length, rest @ ..] if rest.len() >= usize::from(*length) => {
                let (value, rest) = rest.split_at(usize::from(*length));
                // A long value is divided into several options (RFC 3396).
                options.entry(*number).or_default().extend_from_slice(value);
                rest
            }
            _ => return,
        };
    }
}

/// Returns the IPv4 addresses in the value of an option.
pub(crate) fn addresses(value: &[u8]) -> impl Iterator<Item = Ipv4Addr> + '_ {
    value.as_chunks().0.iter().copied().map(Ipv4Addr::from_octets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_fields_of_the_rfc() {
        let options = Options::from([(HOST_NAME, b"web".to_vec()), (CLIENT_ID, vec![0, 1])]);
        let mac = Mac([2, 0, 0, 0, 0, 7]);
        let message = ClientMessage {
            kind: Kind::Discover,
            id: 0x0102_0304,
            seconds: 3,
            mac,
            address: None,
            to: None,
            options: &options,
        };
        let packet = message.to_packet();
        let ip = Ipv4Packet::new_checked(&packet).unwrap();
        assert!(ip.verify_checksum() && ip.dst_addr() == Ipv4Addr::BROADCAST);
        let udp = UdpPacket::new_checked(ip.payload()).unwrap();
        assert!(udp.verify_checksum(&ip.src_addr().into(), &ip.dst_addr().into()));
        assert_eq!((udp.src_port(), udp.dst_port(), udp.payload().len()), (68, 67, MIN_LENGTH));
        let bytes = udp.payload();
        assert_eq!(bytes[..12], [1, 1, 6, 0, 1, 2, 3, 4, 0, 3, 0x80, 0]);
        assert_eq!(bytes[28..34], mac.0);
        assert_eq!(bytes[236..253], [99, 130, 83, 99, 53, 1, 1, 12, 3, b'w', b'e', b'b', 61, 2, 0, 1, 255]);
        assert_eq!(ServerMessage::parse(&packet, 0x0102_0304), None, "it is not from a server");
    }

    #[test]
    fn options_continue_in_the_fields_that_option_52_names() {
        for (overload, domain) in [(0, "a"), (1, "ab"), (2, "ac"), (3, "abc")] {
            let options = &Options::from([(DOMAIN_NAME, b"a".to_vec()), (OVERLOAD, vec![overload])]);
            let mac = Mac([2; 6]);
            let message = ClientMessage { kind: Kind::Ack, id: 1, seconds: 0, mac, address: None, to: None, options };
            let mut packet = message.to_packet();
            UdpPacket::new_unchecked(&mut packet[IP_HEADER..]).set_dst_port(DHCP_CLIENT_PORT);
            let bytes = &mut packet[IP_HEADER + UDP_HEADER..];
            bytes[0] = 2;
            bytes[108..113].copy_from_slice(&[0, DOMAIN_NAME, 1, b'b', 255]);
            bytes[44..49].copy_from_slice(&[DOMAIN_NAME, 1, b'c', DOMAIN_NAME, 99]);
            assert_eq!(ServerMessage::parse(&packet, 1).unwrap().options[&DOMAIN_NAME], domain.as_bytes());
        }
    }

    #[test]
    fn anything_else_than_the_answer_is_ignored() {
        for length in 0..400 {
            assert_eq!(ServerMessage::parse(&vec![0x45; length], 1), None);
        }
    }
}
