//! Parses the socket tables in `/proc/net`, such as `tcp` and `udp6`.

use std::net::SocketAddr;

/// Parses a socket's address and port. The kernel prints each four bytes of the address as a number in host byte order.
#[must_use]
pub fn parse_socket_address(text: &str) -> Option<SocketAddr> {
    let (digits, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        octets.extend(u32::from_str_radix(digits.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    // An IPv6 socket shows an IPv4 connection with addresses like `::ffff:10.244.0.2`.
    let address = netlink::read_ip(&octets)?.to_canonical();
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}
