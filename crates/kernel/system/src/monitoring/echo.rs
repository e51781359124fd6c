//! ICMP echo requests and replies, as raw sockets send and receive them.
//!
//! The 16-bit identifier and the 16-bit sequence number of a packet are treated as one 32-bit number, by which the
//! caller matches a reply to its request.

use std::net::IpAddr;

use smoltcp::wire::{IPV4_HEADER_LEN, Icmpv4Message, Icmpv4Packet, Ipv4Packet};

/// The length of an echo request without data.
pub const HEADER_LENGTH: usize = 8;
const ICMP6_ECHO_REQUEST: u8 = 128;
const ICMP6_ECHO_REPLY: u8 = 129;

/// Builds an echo request without data. `number` fills the request's identifier and sequence number. For a larger
/// packet, the caller can append zeros, which do not change the checksum.
#[must_use]
pub fn request(destination: IpAddr, number: u32) -> Vec<u8> {
    let message_type = match destination {
        IpAddr::V4(_) => u8::from(Icmpv4Message::EchoRequest),
        IpAddr::V6(_) => ICMP6_ECHO_REQUEST,
    };
    let mut packet = [[message_type, 0, 0, 0], number.to_be_bytes()].concat();

    // For ICMPv6, the kernel computes the checksum.
    if destination.is_ipv4() {
        Icmpv4Packet::new_unchecked(&mut packet).fill_checksum();
    }
    packet
}

/// Returns an echo reply's identifier and sequence number as one 32-bit number. It equals the `number` that was passed
/// to [`request`]. Returns `None` if `packet` is not an echo reply.
#[must_use]
pub fn reply_number(packet: &[u8], sender: IpAddr) -> Option<u32> {
    let (message, reply_type) = match sender {
        IpAddr::V4(_) => (skip_ipv4_header(packet)?, u8::from(Icmpv4Message::EchoReply)),
        IpAddr::V6(_) => (packet, ICMP6_ECHO_REPLY),
    };
    let &[message_type, _code, _, _, number @ ..] = message.first_chunk::<HEADER_LENGTH>()?;
    (message_type == reply_type).then_some(u32::from_be_bytes(number))
}

/// Returns the bytes after the header of an IPv4 packet. The packet need not be complete.
///
/// An IPv4 raw socket receives packets with their IP header, whereas an IPv6 raw socket receives only the payload.
#[must_use]
pub fn skip_ipv4_header(packet: &[u8]) -> Option<&[u8]> {
    let header = Ipv4Packet::new_unchecked(packet.get(..IPV4_HEADER_LEN)?);
    packet.get(usize::from(header.header_len())..)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    #[test]
    fn a_request_has_its_type_checksum_and_number() {
        assert_eq!(request(IPV4, 0x0001_0002), [8, 0, 0xf7, 0xfc, 0, 1, 0, 2]);
        assert_eq!(request(IPV6, 0x0001_0002), [128, 0, 0, 0, 0, 1, 0, 2]);
    }

    #[test]
    fn only_a_complete_reply_has_a_number() {
        let reply_with_ip_options = [&[0x46][..], &[0xff; 23], &[0, 0, 0, 0, 0, 0, 0, 7]].concat();
        assert_eq!(reply_number(&reply_with_ip_options, IPV4), Some(7));
        for length in 0..reply_with_ip_options.len() {
            assert_eq!(reply_number(&reply_with_ip_options[..length], IPV4), None);
        }

        assert_eq!(reply_number(&[129, 0, 0, 0, 0, 0, 0, 7], IPV6), Some(7));
        assert_eq!(reply_number(&request(IPV6, 7), IPV6), None);
    }
}
