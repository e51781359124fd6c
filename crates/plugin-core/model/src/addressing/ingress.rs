//! Addresses for an overlay's routing mesh (`ingress`).
//!
//! The host to which a client connects may forward the packets to a container on another host. The packets keep the
//! client's source address, so the container would reply to the client directly. But the client expects the replies
//! from the forwarding host, so they must return through that host.
//!
//! To achieve this, each host has its own range of *ingress addresses*. From this range, it gives each remote container
//! an extra address. For example, host 1 gives 240.16.0.1 to the container 10.94.2.2 on host 2:
//!
//! 1. Host 1 rewrites the destination of a client's packet to 240.16.0.1, and routes the packet to the container.
//! 2. A DNAT rule in the container rewrites the destination to 10.94.2.2.
//! 3. Connection tracking in the container reverses that DNAT, so the reply has the source 240.16.0.1.
//! 4. Host 2 sees that this source is in the range of host 1, and sends the reply to host 1.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::Family;

/// The range of IPv4 ingress addresses.
///
/// The range is reserved (class E, RFC 1112), so hardly any network uses it, but Linux routes it.
const ADDRESSES4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4);
/// The range of IPv6 ingress addresses. Each address consists of a fixed, randomly chosen prefix (RFC 4193) and the 32
/// bits of an IPv4 ingress address.
const ADDRESSES6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd4f, 0xd378, 0x53ed, 0, 0, 0, 0xf000, 0), 100);

/// Returns the range of all ingress addresses of a family.
#[must_use]
pub const fn ingress_addresses(family: Family) -> IpNet {
    if family.is_v6() { IpNet::V6(ADDRESSES6) } else { IpNet::V4(ADDRESSES4) }
}

/// Converts an IPv4 subnet of the routing mesh's address range (240.0.0.0/4) to IPv6: 240.0.1.0/24 becomes
/// `fd4f:d378:53ed::f000:100/120`. If `family` is IPv4, returns the subnet unchanged.
#[must_use]
pub fn ingress_subnet(family: Family, subnet: Ipv4Net) -> IpNet {
    let network = ingress_address(family, subnet.network());
    let length = subnet.prefix_len() + if family.is_v6() { 96 } else { 0 };
    IpNet::new(network, length).unwrap_or(network.into())
}

/// Converts an IPv4 address of the routing mesh's address range (240.0.0.0/4) to IPv6: 240.0.0.1 becomes
/// `fd4f:d378:53ed::f000:1`. If `family` is IPv4, returns the address unchanged.
#[must_use]
pub fn ingress_address(family: Family, address: Ipv4Addr) -> IpAddr {
    if family.is_v6() {
        Ipv6Addr::from_bits(ADDRESSES6.network().to_bits() | u128::from(address.to_bits())).into()
    } else {
        address.into()
    }
}

/// Returns whether `address` is an ingress address.
#[must_use]
pub fn is_ingress_address(address: IpAddr) -> bool {
    ingress_addresses(Family::of(address)).contains(&address)
}

/// A container whose ports are published on every host of an overlay.
///
/// DNAT rules in the container rewrite its [ingress addresses](ingress_addresses) to the container's own address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressTarget {
    /// The name of the container's interface in the overlay, for example `eth0`.
    pub link: String,
    /// The link's addresses, at most one of each family.
    pub addresses: Vec<IpAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_ingress_addresses_end_with_the_ipv4_ones() {
        let subnet: Ipv4Net = "241.2.0.0/16".parse().unwrap();
        assert_eq!(ingress_subnet(Family::V4, subnet).to_string(), "241.2.0.0/16");
        assert_eq!(ingress_subnet(Family::V6, subnet).to_string(), "fd4f:d378:53ed::f102:0/112");
        let address = ingress_address(Family::V6, Ipv4Addr::new(241, 2, 0, 7));
        assert_eq!(address.to_string(), "fd4f:d378:53ed::f102:7");
        for (address, expected) in
            [("240.0.0.1", true), ("239.1.1.1", false), ("fd4f:d378:53ed::f102:7", true), ("fd4f:d378:53ed::1", false)]
        {
            assert_eq!(is_ingress_address(address.parse().unwrap()), expected, "{address}");
        }
    }
}
