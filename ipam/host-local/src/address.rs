//! IPv4 and IPv6 addresses as 128-bit numbers, so that the same range code handles both families.

use std::net::{IpAddr, Ipv6Addr};

/// The numeric value of `::ffff:0.0.0.0`, the first IPv4-mapped address.
const MAPPED: u128 = 0xffff << 32;

/// The numeric value of `::ffff:255.255.255.255`, the last IPv4-mapped address.
const LAST_MAPPED: u128 = MAPPED | u32::MAX as u128;

/// An IP address as a number. An IPv4 address is stored in its IPv4-mapped form (`::ffff:10.1.2.3`), as in Go's
/// `net.IP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", IpAddr::from(*self))]
pub(crate) struct Address(pub(crate) u128);

impl Address {
    pub(crate) fn is_v4(self) -> bool {
        self.0 >> 32 == MAPPED >> 32
    }

    /// Whether the range `start..=end` contains an IPv4 address.
    pub(crate) fn any_v4(start: Self, end: Self) -> bool {
        start.0 <= LAST_MAPPED && end.0 >= MAPPED
    }

    /// Parses the name of a reservation's file. Returns `None` unless the name is an address in canonical form.
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let address = Self::from(name.parse::<IpAddr>().ok()?);
        (address.to_string() == name).then_some(address)
    }
}

impl From<IpAddr> for Address {
    fn from(ip: IpAddr) -> Self {
        Self(match ip {
            IpAddr::V4(v4) => MAPPED | u128::from(v4.to_bits()),
            IpAddr::V6(v6) => v6.to_bits(),
        })
    }
}

impl From<Address> for IpAddr {
    fn from(address: Address) -> Self {
        Ipv6Addr::from_bits(address.0).to_canonical()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_match_the_reference_plugin() {
        for (text, name) in [
            ("10.1.2.3", "10.1.2.3"),
            ("::ffff:10.1.2.3", "10.1.2.3"),
            ("2001:DB8:0:0:1:0:0:1", "2001:db8::1:0:0:1"),
            ("fd00:0:0:1::", "fd00:0:0:1::"),
            ("0:0:0:0:0:0:0:1", "::1"),
            ("::1.2.3.4", "::102:304"),
            ("1:0:2:3:4:5:6:7", "1:0:2:3:4:5:6:7"),
        ] {
            let address = Address::from(text.parse::<IpAddr>().expect("works"));
            assert_eq!(address.to_string(), name);
            assert_eq!(Address::from_file_name(name), Some(address));
        }
        for name in ["lock", "last_reserved_ip.0", "10.1.2", "010.1.2.3", "::ffff:10.1.2.3", "FD00::1", "fd00:0::1", ""]
        {
            assert_eq!(Address::from_file_name(name), None, "{name}");
        }
    }
}
