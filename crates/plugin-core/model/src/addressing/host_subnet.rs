//! Divides an overlay's subnet into *host subnets*: ranges from which only one host assigns container addresses, such
//! as 10.94.7.0/24 out of 10.94.0.0/16.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::arithmetic::address_bits;

/// Returns the default prefix length of the host subnets of an overlay's `subnet`.
///
/// The default yields 256 host subnets for IPv4 and 65,536 for IPv6: for example, an IPv4 /16 is divided into /24s. A
/// small subnet yields fewer, because the prefix length is at most 28 for IPv4 and 124 for IPv6.
#[must_use]
pub fn default_host_prefix(subnet: IpNet) -> u8 {
    match subnet {
        IpNet::V4(_) => (subnet.prefix_len() + 8).min(28),
        IpNet::V6(_) => (subnet.prefix_len() + 16).min(124),
    }
}

/// Returns a host's first choice for its host subnet of an overlay's `subnet`. `prefix` is the host subnet's prefix
/// length.
///
/// The last bits of the host's IP address are used as the number of the host subnet. For example, if 10.94.0.0/16 is
/// divided into /24s, the host 192.0.2.7 prefers 10.94.7.0/24.
#[must_use]
pub fn preferred_host_subnet(subnet: IpNet, prefix: u8, host: IpAddr) -> IpNet {
    nth_host_subnet(subnet, prefix, address_bits(host))
}

/// Returns all host subnets of `subnet` except `first`, starting after `first` and wrapping around. They have the same
/// prefix length as `first`.
pub fn other_host_subnets(subnet: IpNet, first: IpNet) -> impl Iterator<Item = IpNet> {
    let prefix = first.prefix_len();
    // Drop the host bits of `first`'s address. The low bits of the result are `first`'s position in `subnet`. The high
    // bits are `subnet`'s prefix, which `nth_host_subnet` ignores.
    let index = address_bits(first.network()) >> (first.max_prefix_len() - prefix).min(127);
    let count = 1_u128.checked_shl(u32::from(prefix.saturating_sub(subnet.prefix_len()))).unwrap_or(u128::MAX);
    (1..count).map(move |offset| nth_host_subnet(subnet, prefix, index.wrapping_add(offset)))
}

/// Returns the host subnet with this index, modulo the number of host subnets.
fn nth_host_subnet(subnet: IpNet, prefix: u8, index: u128) -> IpNet {
    let index_bits = prefix.saturating_sub(subnet.prefix_len());
    let index = if index_bits >= 128 { index } else { index & ((1 << index_bits) - 1) };
    let offset = index.checked_shl(u32::from(subnet.max_prefix_len() - prefix)).unwrap_or_default();
    let address = address_bits(subnet.network()) | offset;
    let address = match subnet {
        IpNet::V4(_) => IpAddr::from(Ipv4Addr::from_bits(u32::try_from(address).unwrap_or_default())),
        IpNet::V6(_) => IpAddr::from(Ipv6Addr::from_bits(address)),
    };
    IpNet::new_assert(address, prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bits_of_the_address_select_the_host_subnet() {
        for (subnet, prefix, host, part) in [
            ("10.94.0.0/16", 24, "192.0.2.7", "10.94.7.0/24"),
            ("10.94.0.0/16", 20, "192.0.2.23", "10.94.112.0/20"),
            ("10.0.0.0/8", 24, "198.51.100.1", "10.100.1.0/24"),
            ("fd00:94::/64", 80, "192.0.2.7", "fd00:94:0:0:207::/80"),
            ("fd00:94::/64", 80, "2001:db8::1:2", "fd00:94:0:0:2::/80"),
        ] {
            let found = preferred_host_subnet(subnet.parse().unwrap(), prefix, host.parse().unwrap());
            assert_eq!(found, part.parse().unwrap(), "{host}");
        }
    }

    #[test]
    fn the_other_host_subnets_wrap_around() {
        let others = |subnet: &str, first: &str| -> Vec<String> {
            let others = other_host_subnets(subnet.parse().unwrap(), first.parse().unwrap());
            others.take(4).map(|part| part.to_string()).collect()
        };
        assert_eq!(others("10.94.0.0/22", "10.94.2.0/24"), ["10.94.3.0/24", "10.94.0.0/24", "10.94.1.0/24"]);
        assert_eq!(others("10.94.0.0/16", "10.94.255.0/24")[..2], ["10.94.0.0/24", "10.94.1.0/24"]);
        assert_eq!(others("fd00::/64", "fd00::ffff:0:0:0/80")[..2], ["fd00::/80", "fd00::1:0:0:0/80"]);
        assert!(others("10.94.0.0/24", "10.94.0.0/24").is_empty());
    }
}
