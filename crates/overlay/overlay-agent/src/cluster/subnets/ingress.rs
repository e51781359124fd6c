//! Computes a host's range of ingress addresses, for the routing mesh.
//!
//! All ranges are parts of 240.0.0.0/4, and the ranges of two hosts must not overlap. So the host takes the range with
//! the same position (index) as its host subnet, which is unique.
//!
//! For example, the overlay's subnet 10.94.0.0/16 is split into 256 host subnets of size /24. Then 240.0.0.0/4 is also
//! split into 256 ranges, of size /12. The host subnet 10.94.7.0/24 has the index 7, so its host gets the range with
//! the index 7, which is 240.112.0.0/12.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use model::{Family, address_bits, ingress_addresses};

use crate::cluster::announcements::Claim;

/// The maximum number of bits for a host's index in an ingress address.
///
/// Such an address consists of the 4-bit prefix 240.0.0.0/4, the forwarding host's index, and at least 8 bits that
/// identify the container.
const MAX_INDEX_BITS: u8 = 20;

/// Returns a host's IPv4 range of ingress addresses.
///
/// Returns `None` in these cases:
///
/// - The network's option `ingress` is off.
/// - The host does not use a host subnet yet.
/// - The overlay's subnet is split into too many host subnets: more than 2^`MAX_INDEX_BITS`.
pub(in crate::cluster) fn ingress_subnet(claim: &Claim) -> Option<Ipv4Net> {
    if !claim.network.ingress {
        return None;
    }

    // `index_bits` is the number of bits needed to number the host subnets.
    //
    // A network can have several subnets, such as one for IPv4 and one for IPv6, and all hosts must choose the same one
    // here. Choose the subnet that needs the fewest bits, because that leaves the most bits for containers.
    let divided = claim.network.host_prefixes.iter();
    let divided = divided.map(|(subnet, prefix)| (prefix.saturating_sub(subnet.prefix_len()), *subnet));
    let (index_bits, subnet) = divided.min().filter(|(index_bits, _)| *index_bits <= MAX_INDEX_BITS)?;
    let host_subnet = claim.subnets_in_use().into_iter().find(|host_subnet| subnet.contains(host_subnet))?;

    let IpNet::V4(range) = ingress_addresses(Family::V4) else { return None };
    let length = range.prefix_len() + index_bits;
    let index = prefix_bits(host_subnet) & ((1 << index_bits) - 1);
    Ipv4Net::new(Ipv4Addr::from_bits(range.network().to_bits() | index << (32 - length)), length).ok()
}

/// Returns a subnet's address without its host bits, as a number: 10.94.7.0/24 gives 0x0a5e07. If an IPv6 prefix is
/// longer than 32 bits, returns its last 32 bits.
fn prefix_bits(subnet: IpNet) -> u32 {
    let address = address_bits(subnet.network());
    address.checked_shr((subnet.max_prefix_len() - subnet.prefix_len()).into()).unwrap_or_default() as u32
}

#[cfg(test)]
mod tests {
    use agent_protocol::OverlayDefinition;

    use super::*;

    #[test]
    fn ingress_addresses_have_the_number_of_the_host_subnet() {
        for (divided, subnets, expected) in [
            (&[("10.94.0.0/16", 24)][..], &["10.94.7.0/24"][..], Some("240.112.0.0/12")),
            (&[("10.94.0.0/16", 24)], &["10.94.255.0/24"], Some("255.240.0.0/12")),
            (&[("10.0.0.0/8", 24)], &["10.1.2.0/24"], Some("240.16.32.0/20")),
            (&[("10.94.0.0/16", 24), ("fd00::/48", 64)], &["10.94.7.0/24", "fd00:0:0:9::/64"], Some("240.112.0.0/12")),
            (&[("fd00::/48", 64)], &["fd00:0:0:9::/64"], Some("240.0.144.0/20")),
            (&[("10.0.0.0/8", 29)], &["10.0.0.0/29"], None),
            (&[("10.94.0.0/16", 24)], &[], None),
        ] {
            let host_prefixes = divided.iter().map(|(subnet, prefix)| (subnet.parse().unwrap(), *prefix)).collect();
            let network = OverlayDefinition { host_prefixes, ingress: true, ..OverlayDefinition::default() };
            let subnets = subnets.iter().map(|subnet| (subnet.parse().unwrap(), Some(1))).collect();
            let ingress = ingress_subnet(&Claim { network, subnets }).map(|subnet| subnet.to_string());
            assert_eq!(ingress.as_deref(), expected, "{divided:?}");
        }
    }
}
