//! Counts a network's used and free addresses, so that the agent knows when this host needs a further host subnet.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::Mac;

use crate::cluster::announcements::{Claim, Endpoints};
use crate::networks::LocalNetwork;

/// The used addresses of one network.
pub(in crate::cluster) struct Usage<'a> {
    /// The network's state in this host's kernel, or `None` if this host does not run the network.
    pub(in crate::cluster) local: Option<&'a LocalNetwork>,
    /// The number of ADDs in progress: the agent has accepted them, but their containers are not in the kernel yet.
    pub(in crate::cluster) admitted: usize,
    pub(in crate::cluster) cluster: ClusterAddresses<'a>,
}

/// The data in which [`Usage`] looks up which IP addresses the containers on other hosts use.
pub(in crate::cluster) enum ClusterAddresses<'a> {
    /// The set of all `addresses` that are advertised in the network, and the endpoints that this host has
    /// `advertised`. These endpoints can include a container that has just been disconnected.
    Index { addresses: &'a HashSet<IpAddr>, advertised: Option<&'a Endpoints> },
    /// The endpoints of each other host. Searching them is slow, so this variant is only a fallback for when the agent
    /// has no set of the network's addresses. That happens, for example, while two endpoints have the same address.
    Hosts(Vec<&'a Endpoints>),
}

impl Usage<'_> {
    /// Returns the address of this host's bridge in a subnet.
    pub(in crate::cluster) fn gateway(&self, subnet: IpNet) -> Option<IpAddr> {
        self.local?.gateways().find(|address| subnet.contains(address))
    }

    /// Returns the MAC address of this host's gateway, which its containers have in their ARP caches.
    pub(in crate::cluster) fn gateway_mac(&self) -> Option<Mac> {
        let (mac, _) =
            self.local?.endpoints.iter().find(|(mac, endpoint)| endpoint.is_gateway() && mac.is_gateway_mac())?;
        Some(*mac)
    }

    /// Returns the addresses in a host subnet that containers on other hosts have.
    pub(in crate::cluster) fn remote_addresses(&self, subnet: IpNet) -> Vec<IpAddr> {
        let (index, advertised) = match &self.cluster {
            ClusterAddresses::Index { addresses, advertised } => (addresses, advertised),
            ClusterAddresses::Hosts(hosts) => {
                let addresses = hosts.iter().copied().flat_map(addresses_of);
                return addresses.filter(|address| subnet.contains(address)).collect();
            }
        };

        // `index` holds all used addresses of the network, possibly many thousands. If the host subnet has fewer
        // addresses than that, it is faster to iterate over the host subnet.
        let mut addresses: Vec<IpAddr> = if capacity(subnet) < index.len() as u128 {
            subnet.hosts().filter(|address| index.contains(address)).collect()
        } else {
            index.iter().copied().filter(|address| subnet.contains(address)).collect()
        };
        let own_addresses: HashSet<IpAddr> =
            advertised.iter().copied().flat_map(addresses_of).chain(self.local_addresses()).collect();
        addresses.retain(|address| !own_addresses.contains(address));
        addresses
    }

    /// Counts the free addresses in a host subnet.
    pub(in crate::cluster) fn count_free(&self, subnet: IpNet) -> u128 {
        let local = self.local_addresses().filter(|address| subnet.contains(address)).count();
        capacity(subnet).saturating_sub((local + self.remote_addresses(subnet).len()) as u128)
    }

    /// Counts the free addresses in this host's claim `own`, and in the host subnets that none of the `others` has
    /// claimed either. The network's fullest subnet counts.
    pub(in crate::cluster) fn count_available(&self, own: &Claim, others: &[&Claim]) -> Option<u128> {
        let counts = own.network.host_prefixes.iter().filter_map(|(subnet, prefix)| {
            let is_inside = |host_subnet: &&IpNet| subnet.contains(*host_subnet);
            let free: u128 = own.subnets.keys().filter(is_inside).map(|own| self.count_free(*own)).sum();

            let claimed = others.iter().chain([&own]).flat_map(|claim| claim.subnets.keys()).filter(is_inside);
            let total = 1_u128.checked_shl(prefix.checked_sub(subnet.prefix_len())?.into())?;
            let unclaimed = total.saturating_sub(HashSet::<&IpNet>::from_iter(claimed).len() as u128);
            let size = capacity(IpNet::new(subnet.addr(), *prefix).ok()?);
            Some(free.saturating_add(unclaimed.saturating_mul(size)))
        });
        counts.min()
    }

    /// Returns the number of addresses that may have been assigned although the kernel does not show them yet.
    pub(in crate::cluster) fn count_pending(&self) -> u128 {
        // If the bridge has no gateway address yet, count one more address: the first container's ADD will assign it.
        let lacks_gateway = self.local.is_none_or(|network| network.gateways().next().is_none());
        self.admitted as u128 + u128::from(lacks_gateway)
    }

    fn local_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let endpoints = self.local.into_iter().flat_map(|network| network.endpoints.values());
        endpoints.flat_map(|endpoint| endpoint.addresses.iter().copied())
    }
}

fn addresses_of(endpoints: &Endpoints) -> impl Iterator<Item = IpAddr> {
    endpoints.values().flat_map(|announcement| announcement.endpoint.addresses.iter().copied())
}

/// Returns how many addresses of a host subnet the containers and the gateway can have: all but the first and the last.
pub(in crate::cluster) fn capacity(subnet: IpNet) -> u128 {
    let bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    1_u128.checked_shl(bits).unwrap_or(u128::MAX).saturating_sub(2)
}
