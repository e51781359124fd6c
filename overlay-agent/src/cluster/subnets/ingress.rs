//! Computes this host's range of ingress addresses.
//!
//! An *ingress address* is a host's own alias for a remote container. The host DNATs load-balanced connections to the
//! alias. Replies come from the alias, so its range shows which host must undo the DNAT, and no SNAT is needed.
//!
//! The ranges of two hosts must not overlap. Each host already has a unique host subnet (its part of the overlay's
//! subnet), so the range is derived from the host subnet's index: 7 for 10.94.7.0/24 in 10.94.0.0/16.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use model::{Family, ingress_addresses};

use crate::cluster::records::Claim;

/// The maximum number of bits in an ingress address that identify the host. At least 8 bits remain for the containers.
const MAX_INDEX_BITS: u8 = 20;

/// Returns a host's range of IPv4 ingress addresses in a network, or `None` if the network lacks `ingress`, or the host
/// has no host subnet.
pub(in crate::cluster) fn ingress_subnet(claim: &Claim) -> Option<Ipv4Net> {
    if !claim.network.ingress {
        return None;
    }

    // A network can have several subnets, and all hosts must derive their range from the same one. Take the subnet with
    // the fewest host subnets: it needs the fewest bits to identify a host, which leaves the most for containers.
    let divided = claim.network.host_prefixes.iter();
    let divided = divided.map(|(subnet, prefix)| (prefix.saturating_sub(subnet.prefix_len()), *subnet));
    let (index_bits, subnet) = divided.min().filter(|(index_bits, _)| *index_bits <= MAX_INDEX_BITS)?;
    let host_subnet = claim.subnets_in_use().into_iter().find(|host_subnet| subnet.contains(host_subnet))?;

    let IpNet::V4(range) = ingress_addresses(Family::V4) else { return None };
    // An ingress address consists of the fixed prefix `range`, the host subnet's index, and the container's index.
    let length = range.prefix_len() + index_bits;
    let index = prefix_bits(host_subnet) & ((1 << index_bits) - 1);
    Ipv4Net::new(Ipv4Addr::from_bits(range.network().to_bits() | index << (32 - length)), length).ok()
}

/// Returns the bits of a subnet's prefix as a number, truncated to the last 32 bits. 10.94.7.0/24 gives 0x0a5e07.
fn prefix_bits(subnet: IpNet) -> u32 {
    let address = match subnet.network() {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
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
