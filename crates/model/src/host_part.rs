//! Divides the subnet of an overlay into parts: each host assigns addresses of its own part.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// The prefix length of the parts if the configuration has none: 256 parts of an IPv4 subnet, or fewer so that each has
/// 14 addresses; 65,536 parts of an IPv6 subnet.
#[must_use]
pub fn default_host_prefix(subnet: IpNet) -> u8 {
    match subnet {
        IpNet::V4(_) => (subnet.prefix_len() + 8).min(28),
        IpNet::V6(_) => (subnet.prefix_len() + 16).min(124),
    }
}

/// The part of a subnet that a host takes if it is free. The last bits of the host's address are the number of the
/// part: with parts of `/24`, 192.0.2.7 takes 10.94.7.0/24 of `10.94.0.0/16`.
///
/// `prefix` is the prefix length of the parts.
#[must_use]
pub fn preferred_part(subnet: IpNet, prefix: u8, host: IpAddr) -> IpNet {
    part(subnet, prefix, bits(host))
}

/// All other parts of a subnet: those after `first`, then those before it. They have the prefix length of `first`.
pub fn other_parts(subnet: IpNet, first: IpNet) -> impl Iterator<Item = IpNet> {
    let prefix = first.prefix_len();
    let number = bits(first.network()) >> (first.max_prefix_len() - prefix).min(127);
    let count = 1_u128.checked_shl(u32::from(prefix.saturating_sub(subnet.prefix_len()))).unwrap_or(u128::MAX);
    (1..count).map(move |offset| part(subnet, prefix, number.wrapping_add(offset)))
}

/// The part of a subnet with a number. Only the bits of the number that a part can have are used.
fn part(subnet: IpNet, prefix: u8, number: u128) -> IpNet {
    let length = prefix.saturating_sub(subnet.prefix_len());
    let number = if length >= 128 { number } else { number & ((1 << length) - 1) };
    let offset = number.checked_shl(u32::from(subnet.max_prefix_len() - prefix)).unwrap_or_default();
    let address = bits(subnet.network()) | offset;
    let address = match subnet {
        IpNet::V4(_) => IpAddr::from(Ipv4Addr::from_bits(u32::try_from(address).unwrap_or_default())),
        IpNet::V6(_) => IpAddr::from(Ipv6Addr::from_bits(address)),
    };
    IpNet::new_assert(address, prefix)
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bits_of_the_address_select_the_part() {
        for (subnet, prefix, host, part) in [
            ("10.94.0.0/16", 24, "192.0.2.7", "10.94.7.0/24"),
            ("10.94.0.0/16", 20, "192.0.2.23", "10.94.112.0/20"),
            ("10.0.0.0/8", 24, "198.51.100.1", "10.100.1.0/24"),
            ("fd00:94::/64", 80, "192.0.2.7", "fd00:94:0:0:207::/80"),
            ("fd00:94::/64", 80, "2001:db8::1:2", "fd00:94:0:0:2::/80"),
        ] {
            let found = preferred_part(subnet.parse().unwrap(), prefix, host.parse().unwrap());
            assert_eq!(found, part.parse().unwrap(), "{host}");
        }
    }

    #[test]
    fn the_other_parts_follow_in_a_circle() {
        let others = |subnet: &str, first: &str| -> Vec<String> {
            let others = other_parts(subnet.parse().unwrap(), first.parse().unwrap());
            others.take(4).map(|part| part.to_string()).collect()
        };
        assert_eq!(others("10.94.0.0/22", "10.94.2.0/24"), ["10.94.3.0/24", "10.94.0.0/24", "10.94.1.0/24"]);
        assert_eq!(others("10.94.0.0/16", "10.94.255.0/24")[..2], ["10.94.0.0/24", "10.94.1.0/24"]);
        assert_eq!(others("fd00::/64", "fd00::ffff:0:0:0/80")[..2], ["fd00::/80", "fd00::1:0:0:0/80"]);
        assert!(others("10.94.0.0/24", "10.94.0.0/24").is_empty());
    }
}
