//! Address families, header fields and other common parts of rtnetlink messages.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink::{Attributes, read_ip, read_u32};
use nix::libc::{RTA_DST, RTA_SRC, RTA_TABLE};

pub(crate) const AF_INET: u8 = 2;
pub(crate) const AF_BRIDGE: u8 = 7;
pub(crate) const AF_INET6: u8 = 10;

/// Byte offsets of the fields of `struct rtmsg`. `struct fib_rule_hdr` has the same layout.
pub(crate) mod offset {
    pub(crate) const FAMILY: usize = 0;
    pub(crate) const DST_LEN: usize = 1;
    pub(crate) const SRC_LEN: usize = 2;
    pub(crate) const TOS: usize = 3;
    pub(crate) const TABLE: usize = 4;
    pub(crate) const PROTOCOL: usize = 5;
    pub(crate) const SCOPE: usize = 6;
    /// The offset of a route's type (`RTN_*`) in `struct rtmsg`.
    pub(crate) const TYPE: usize = 7;
    /// The offset of a routing rule's action (`FR_ACT_*`) in `struct fib_rule_hdr`.
    pub(crate) const ACTION: usize = 7;
    pub(crate) const FLAGS: usize = 8;
}

/// Returns the address family of an IP address: `AF_INET` or `AF_INET6`.
pub(crate) const fn family(address: IpAddr) -> u8 {
    if address.is_ipv4() { AF_INET } else { AF_INET6 }
}

/// Encodes a header that has a family at the offset 0, and a link index at the offset 4, such as `struct ifaddrmsg`.
/// All other fields are 0.
pub(crate) fn link_header<const LENGTH: usize>(family: u8, index: u32) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[0] = family;
    bytes[4..8].copy_from_slice(&index.to_ne_bytes());
    bytes
}

/// Returns the table of a route or a rule. The header has only 8 bits for it.
pub(crate) fn read_table(header: &[u8], attributes: Attributes<'_>) -> u32 {
    attributes.find(RTA_TABLE).map_or(u32::from(header[offset::TABLE]), read_u32)
}

/// The fields that routes and rules have in common.
pub(crate) struct CommonFields {
    pub(crate) src: IpNet,
    pub(crate) dst: IpNet,
    pub(crate) table: u32,
}

impl CommonFields {
    /// Parses the source, destination and table of a route or a rule; both encode them alike. Returns `None` for
    /// families other than IPv4 and IPv6.
    pub(crate) fn parse(header: &[u8], attributes: Attributes<'_>) -> Option<Self> {
        let unspecified = match header[offset::FAMILY] {
            AF_INET => IpAddr::from([0u8; 4]),
            AF_INET6 => IpAddr::from([0u8; 16]),
            _ => return None,
        };
        let address = |kind| attributes.find(kind).and_then(read_ip).unwrap_or(unspecified);
        let src = IpNet::new(address(RTA_SRC), header[offset::SRC_LEN]).ok()?;
        let dst = IpNet::new(address(RTA_DST), header[offset::DST_LEN]).ok()?;
        Some(Self { src, dst, table: read_table(header, attributes) })
    }
}

#[cfg(test)]
pub(crate) mod testing;
