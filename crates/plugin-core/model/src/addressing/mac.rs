//! The type [`Mac`]: parses and prints MAC addresses, and generates them for containers and overlay gateways.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::hash::hash;

/// An IEEE 802 MAC address, 48 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The all-zero address, for callers that must pass a MAC address but know or need none.
    pub const PLACEHOLDER: Self = Self([0; 6]);

    /// Makes a unicast, locally administered address from random bytes: clears the multicast bit and sets the local bit
    /// of the first byte (IEEE 802).
    #[must_use]
    pub const fn local(mut random: [u8; 6]) -> Self {
        random[0] = (random[0] & 0xfe) | 0x02;
        Self(random)
    }

    /// Derives a MAC address from an IP address. This way, a container that reuses an IP address also reuses the MAC
    /// address, so the neighbours' ARP entries stay valid.
    ///
    /// For IPv4 it is `02:42` and the four bytes of the address, as Docker did up to version 27. For IPv6 it is `06`
    /// and a hash of the whole address. The last bytes alone would not be unique, because containers on two hosts of an
    /// overlay may have addresses that differ only in the middle.
    #[must_use]
    pub fn of_ip(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => {
                let [a, b, c, d] = address.octets();
                Self([0x02, 0x42, a, b, c, d])
            }
            IpAddr::V6(address) => {
                let [a, b, c, d, e] = hash(&address.to_string());
                Self([0x06, a, b, c, d, e])
            }
        }
    }

    /// Returns the MAC address of one host's gateway in an overlay: `02:76`, followed by the four bytes of `host`.
    /// `host` must be a different number on each host.
    ///
    /// This is for overlays in which each host has its own gateway IP address, rather than one that all hosts share.
    #[must_use]
    pub const fn of_gateway(host: u32) -> Self {
        let [a, b, c, d] = host.to_be_bytes();
        Self([0x02, b'v', a, b, c, d])
    }

    /// Returns whether this is an overlay gateway's address, as made by [`Mac::of_gateway`].
    #[must_use]
    pub const fn is_gateway_mac(self) -> bool {
        matches!(self.0, [0x02, b'v', ..])
    }

    /// Returns whether an interface can have this address: it must be unicast and not all zeros.
    #[must_use]
    pub fn is_assignable(self) -> bool {
        self.0[0] & 1 == 0 && self.0 != [0; 6]
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// The error for a string that is not a MAC address of six hexadecimal bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a MAC address of six bytes")]
pub struct ParseMacError;

impl FromStr for Mac {
    type Err = ParseMacError;

    /// Parses `aa:bb:cc:dd:ee:ff`, `aa-bb-cc-dd-ee-ff` and `aabb.ccdd.eeff`, like Go's `net.ParseMAC`, which the
    /// reference plugins use.
    fn from_str(text: &str) -> Result<Self, ParseMacError> {
        let width = if text.contains('.') { 4 } else { 2 };
        let separator = [':', '-', '.'].into_iter().find(|&sign| text.contains(sign)).ok_or(ParseMacError)?;
        let mut bytes = Vec::with_capacity(6);
        for group in text.split(separator) {
            if group.len() != width || !group.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(ParseMacError);
            }
            for start in (0..width).step_by(2) {
                bytes.push(u8::from_str_radix(&group[start..start + 2], 16).map_err(|_| ParseMacError)?);
            }
        }
        bytes.try_into().map(Self).map_err(|_| ParseMacError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_forms_that_go_parses() {
        let mac = Mac([0x02, 0x42, 0xac, 0x11, 0x00, 0xfe]);
        for text in ["02:42:ac:11:00:fe", "02-42-AC-11-00-FE", "0242.ac11.00fe"] {
            assert_eq!(text.parse(), Ok(mac), "{text}");
        }
        for text in
            ["", "02:42:ac:11:00", "02:42:ac:11:00:fe:01", "0242ac1100fe", "02:42:ac:11:00:+e", "é:42:ac:11:00:fe"]
        {
            assert_eq!(text.parse::<Mac>(), Err(ParseMacError), "{text}");
        }
        assert_eq!(mac.to_string(), "02:42:ac:11:00:fe");
    }

    #[test]
    fn an_ip_address_always_has_the_same_mac_address() {
        // Docker derived the same MAC address from this IP address.
        assert_eq!(Mac::of_ip("172.17.0.2".parse().unwrap()).to_string(), "02:42:ac:11:00:02");
        let [one, other] = ["fd00:94:0:1::2", "fd00:94:0:2::2"].map(|text| Mac::of_ip(text.parse().unwrap()));
        assert!(one != other && one.is_assignable() && other.is_assignable());
    }

    #[test]
    fn local_makes_an_assignable_address_from_any_bytes() {
        assert_eq!(Mac::local([0xff; 6]).0[0], 0xfe);
        assert_eq!(Mac::local([0; 6]).0[0], 0x02);
        assert!(Mac::local([0xff; 6]).is_assignable());
        assert!(!Mac([1, 0, 0, 0, 0, 1]).is_assignable());
        assert!(!Mac([0; 6]).is_assignable());
    }
}
