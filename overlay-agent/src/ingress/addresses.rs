//! Assigns an ingress address to each remote container with published ports.
//!
//! An ingress address is an alias of a remote container, from a range that only this host uses. This host DNATs
//! connections to the alias. Replies come from the alias, so the container's host can route them here without SNAT.
//!
//! Each assignment is stored as a kernel route from the ingress address to the container. A restarted agent reads these
//! routes and keeps the assignments, so open connections survive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use model::{Family, ingress_address, ingress_subnet};

use crate::networks::{IngressNetworks, Vni};

/// A container's own address in a network.
pub(super) type ContainerAddress = (Vni, IpAddr);

/// Assigns an ingress address to each remote container in `targets`, keeping the `existing` assignments.
///
/// `subnets` has each network's range of such addresses. A container gets no address if that range is full.
pub(super) fn assign(
    existing: &BTreeMap<ContainerAddress, IpAddr>,
    targets: &BTreeSet<ContainerAddress>,
    subnets: &IngressNetworks,
) -> BTreeMap<ContainerAddress, IpAddr> {
    // Different networks can give this host overlapping ranges, but their routes share one routing table. So track the
    // used addresses across all networks.
    let mut used: BTreeSet<IpAddr> = existing.values().copied().collect();
    let mut next: BTreeMap<(Vni, Family), u32> = BTreeMap::new();
    let mut assigned = BTreeMap::new();

    for target @ (vni, address) in targets {
        let Some(Some(subnet)) = subnets.get(vni) else { continue };
        let family = Family::of(*address);
        if let Some(kept) = existing.get(target).filter(|address| ingress_subnet(family, *subnet).contains(*address)) {
            assigned.insert(*target, *kept);
            continue;
        }

        // Search the IPv4 range even for IPv6: an IPv6 ingress address is a fixed prefix plus an IPv4 ingress address.
        let number = next.entry((*vni, family)).or_insert(1);
        let count = 1_u32 << (32 - u32::from(subnet.prefix_len()));
        while *number < count {
            let v4 = Ipv4Addr::from_bits(subnet.network().to_bits() | *number);
            let free = ingress_address(family, v4);
            *number += 1;
            if used.insert(free) {
                assigned.insert(*target, free);
                break;
            }
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(vni: Vni, address: &str) -> ContainerAddress {
        (vni, address.parse().unwrap())
    }

    #[test]
    fn containers_keep_their_addresses_and_share_none() {
        let subnet = Some("240.112.0.0/30".parse().unwrap());
        let subnets = BTreeMap::from([(1, subnet), (2, subnet)]);
        let targets = BTreeSet::from([target(1, "10.1.0.2"), target(1, "fd00::2"), target(2, "10.1.0.2")]);
        let first = assign(&BTreeMap::new(), &targets, &subnets);
        assert_eq!(first[&target(1, "10.1.0.2")].to_string(), "240.112.0.1");
        assert_eq!(first[&target(1, "fd00::2")].to_string(), "fd4f:d378:53ed::f070:1");
        assert_eq!(first[&target(2, "10.1.0.2")].to_string(), "240.112.0.2");

        let targets = BTreeSet::from([target(1, "10.1.0.1"), target(2, "10.1.0.2"), target(2, "10.1.0.3")]);
        let second = assign(&first, &targets, &subnets);
        assert_eq!(second[&target(2, "10.1.0.2")], first[&target(2, "10.1.0.2")]);
        assert_eq!(second[&target(1, "10.1.0.1")].to_string(), "240.112.0.3");
        assert_eq!(second.get(&target(2, "10.1.0.3")), None, "no address is left");

        let moved = BTreeMap::from([(1, Some("240.128.0.0/12".parse().unwrap()))]);
        let third = assign(&first, &BTreeSet::from([target(1, "10.1.0.2")]), &moved);
        assert_eq!(third[&target(1, "10.1.0.2")].to_string(), "240.128.0.1");
    }
}
