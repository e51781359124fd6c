//! Chooses the addresses of imaginary machines outside the host, which `cnm status` uses as the source or
//! destination of its test packets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::{Family, LinkKind, is_endpoint_group, is_shared_group};
use packet_trace::Namespace;

/// The addresses that stand for the Internet, in the order in which they are tried.
///
/// The first two are reserved for documentation (RFC 5737, RFC 3849). A firewall with a bogon filter drops such
/// reserved addresses, even if real Internet traffic passes. So a dropped test packet is repeated with one of the last
/// two addresses. These are public, but no real client has them: they belong to AS112, a sink for stray DNS queries
/// (RFC 7534).
pub(super) const INTERNET: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 213)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 0x213)),
    IpAddr::V4(Ipv4Addr::new(192, 175, 48, 213)),
    IpAddr::V6(Ipv6Addr::new(0x2620, 0x4f, 0x8000, 0, 0, 0, 0, 0x213)),
];

/// Returns addresses that test packets can use for a machine outside this host.
///
/// - With a default route: the family's addresses in [`INTERNET`].
/// - Without a default route: the last address of the host's LAN.
/// - With neither a default route nor a LAN in this family: no address.
pub(super) fn find_outside_addresses(host: &Namespace, family: Family) -> Vec<IpAddr> {
    let host_addresses = host.global_addresses();
    // An address is usable if the host has a route to it, with one of the host's global addresses as the source.
    let is_usable = |address: &IpAddr| {
        Family::of(*address) == family
            && host.source_towards(*address).is_some_and(|source| host_addresses.contains(&source))
    };
    let mut outside_addresses = Vec::from_iter(INTERNET.into_iter().filter(is_usable));
    if outside_addresses.is_empty() {
        let mut lan_addresses = host_addresses.iter().filter_map(|address| find_lan_address(host, *address));
        outside_addresses.extend(lan_addresses.find(is_usable));
    }
    outside_addresses
}

/// Returns the last address of the LAN in which the host has `host_address`.
///
/// Returns `None` if `host_address` is on one of cnm's links or on a bridge, because most such links lead to containers
/// or virtual machines. Also returns `None` if the last address is the host's own.
pub(super) fn find_lan_address(host: &Namespace, host_address: IpAddr) -> Option<IpAddr> {
    let link = host.link_with(host_address)?;
    if is_shared_group(link.group) || is_endpoint_group(link.group) || matches!(link.kind, LinkKind::Bridge { .. }) {
        return None;
    }
    host.find_address(host_address)?.hosts().next_back().filter(|last| host.link_with(*last).is_none())
}
