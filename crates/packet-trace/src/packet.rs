//! Builds IP packets with their checksums.

use std::net::{IpAddr, SocketAddr};

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
const ICMP: u8 = 1;
const HOP_LIMIT: u8 = 64;

/// Builds an IP packet with a UDP datagram.
pub(crate) fn udp_packet(source: SocketAddr, destination: SocketAddr, data: &[u8]) -> Vec<u8> {
    let length = 8 + data.len() as u16;
    let mut datagram = [source.port(), destination.port(), length, 0].map(u16::to_be_bytes).concat();
    datagram.extend(data);
    ip_packet(source.ip(), destination.ip(), UDP, datagram)
}

/// Builds an IP packet that must not be fragmented. `payload` begins with a TCP, UDP or ICMP header whose checksum is 0.
pub(crate) fn ip_packet(source: IpAddr, destination: IpAddr, protocol: u8, mut payload: Vec<u8>) -> Vec<u8> {
    let addresses = [octets(source), octets(destination)].concat();
    let length = payload.len() as u16;

    let pseudo_header =
        if protocol == ICMP { Vec::new() } else { [&addresses[..], &[0, protocol], &length.to_be_bytes()].concat() };
    let sum = checksum(&[&pseudo_header[..], &payload].concat());
    let offset = match protocol {
        TCP => 16,
        UDP => 6,
        _ => 2,
    };
    payload[offset..offset + 2].copy_from_slice(&sum);

    if source.is_ipv6() {
        return [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[protocol, HOP_LIMIT], &addresses, &payload].concat();
    }
    const DONT_FRAGMENT: u8 = 0x40;
    let start = [&[0x45, 0][..], &(20 + length).to_be_bytes(), &[0, 0, DONT_FRAGMENT, 0, HOP_LIMIT, protocol]].concat();
    let sum = checksum(&[&start[..], &addresses].concat());
    [&start[..], &sum, &addresses, &payload].concat()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Computes the Internet checksum (RFC 1071). The result is never 0, which means "no checksum" in UDP.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks(2).map(|pair| u64::from(pair[0]) << 8 | u64::from(pair.get(1).copied().unwrap_or(0)));
    (!((words.sum::<u64>() % 0xffff) as u16)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use netfilter::tracer::Headers;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_checksum_adds_the_carry_and_pads_an_odd_byte() {
        assert_eq!(checksum(&[0xff, 0xfe, 0x00, 0x03, 0x01]), [0xfe, 0xfd]);
    }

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
