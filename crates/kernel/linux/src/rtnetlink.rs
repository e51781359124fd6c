//! Address families, IP addresses and header fields in rtnetlink messages.

use std::net::IpAddr;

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
    match address {
        IpAddr::V4(_) => AF_INET,
        IpAddr::V6(_) => AF_INET6,
    }
}

#[cfg(test)]
pub(crate) mod testing;
