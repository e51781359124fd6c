//! Assigns the ingress addresses of the routing mesh.
//!
//! In the routing mesh, this host accepts a connection to a published port, and may forward it to a container on
//! another host. The replies must return through this host. SNAT would ensure that, but would hide the client's
//! address.
//!
//! So this host gives each remote container with published ports an ingress address, and DNATs the connections to that
//! address. The address comes from a range that only this host uses.
//!
//! NAT rules inside the container translate the ingress address to the container's own address, and back for the
//! replies. So the replies have the ingress address as their source. The container's host sees that this address is in
//! this host's range, and sends the replies back to this host.
//!
//! Each assignment is stored in the kernel, as a route that leads from the ingress address to the container. A
//! restarted agent reads these routes and keeps the assignments, so open connections survive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use model::{Family, ingress_address, ingress_subnet};

use crate::networks::{IngressNetworks, Vni};

/// A container's own IP address, with the VNI of the container's overlay.
pub(super) type ContainerAddress = (Vni, IpAddr);

/// Assigns an ingress address to each remote container in `targets`. Containers keep their `existing` assignments.
///
/// `subnets` has, for each network, the range from which this host takes ingress addresses. If the range is full, a
/// container gets no address.
pub(super) fn assign(
    existing: &BTreeMap<ContainerAddress, IpAddr>,
    targets: &BTreeSet<ContainerAddress>,
    subnets: &IngressNetworks,
) -> BTreeMap<ContainerAddress, IpAddr> {
    // The ranges of two networks can overlap, but the routes to all ingress addresses are in one routing table. So an
    // address must be unique across all networks.
    let mut used: BTreeSet<IpAddr> = existing.values().copied().collect();
    // For each network and IP family, the offset in the range at which the search for a free address continues.
    let mut next: BTreeMap<(Vni, Family), u32> = BTreeMap::new();
    let mut assigned = BTreeMap::new();

    for target @ (vni, address) in targets {
        // A network has no range if this host has no host subnet in it.
        let Some(Some(subnet)) = subnets.get(vni) else { continue };
        let family = Family::of(*address);
        if let Some(kept) = existing.get(target).filter(|address| ingress_subnet(family, *subnet).contains(*address)) {
            assigned.insert(*target, *kept);
            continue;
        }

        // `subnet` is an IPv4 range, but serves both IP families: for an IPv6 container address, `ingress_address` puts
        // a fixed IPv6 prefix before the IPv4 address.
        let offset = next.entry((*vni, family)).or_insert(1);
        let count = 1_u32 << (32 - u32::from(subnet.prefix_len()));
        while *offset < count {
            let v4 = Ipv4Addr::from_bits(subnet.network().to_bits() | *offset);
            let free = ingress_address(family, v4);
            *offset += 1;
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
