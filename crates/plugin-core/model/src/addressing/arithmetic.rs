//! Calculates with IP addresses of either family.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns an address as a number.
#[must_use]
pub fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Adds `distance` to an address, and wraps around at the ends of the address space.
#[must_use]
pub fn offset_address(address: IpAddr, distance: i32) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().wrapping_add_signed(distance)).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().wrapping_add_signed(distance.into())).into(),
    }
}
