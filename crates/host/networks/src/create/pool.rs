//! Chooses subnets for new networks.

use std::net::{IpAddr, Ipv4Addr};

use cni_protocol::Error;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use itertools::Itertools;
use model::interface::first_address;
use model::{Family, parse_padded_subnet};
use serde::{Deserialize, Deserializer, de};
use sha2::{Digest, Sha256};

use crate::store::subnets::{UsedSubnet, find_overlap};

/// The default address pools, each with the prefix length of the subnets that it provides. They avoid the default
/// subnets of Kubernetes, Docker, podman and nerdctl.
const DEFAULT_POOLS: [(IpNet, u8); 3] = [
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 80, 0, 0), 14)), 24),
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 14)), 24),
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 128, 0), 17)), 24),
];
/// The start of 10.128.0.0/9, the range from which an overlay gets its subnet if the user has chosen none.
const OVERLAY_POOL_START: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
const OVERLAY_POOL_PREFIX: u8 = 9;
/// The prefix length of an overlay's default subnet. A /18 has room for 256 hosts, each with a /26 for 61 containers.
const OVERLAY_SUBNET_PREFIX: u8 = 18;

/// A subnet that is divided into the subnets of new networks, like an entry of Docker's `default-address-pools`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pool {
    #[serde(deserialize_with = "deserialize_subnet")]
    base: IpNet,
    /// The prefix length of each subnet that a network gets from this pool.
    size: u8,
}

fn deserialize_subnet<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IpNet, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_padded_subnet(&text)
        .ok_or_else(|| de::Error::custom(format!("expected a subnet like 10.80.0.0/14, not {text:?}")))
}

/// The pools from which new networks get their subnets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pools(pub Vec<Pool>);

impl Default for Pools {
    fn default() -> Self {
        Self(DEFAULT_POOLS.into_iter().map(|(base, size)| Pool { base, size }).collect())
    }
}

impl Pools {
    /// Returns the first subnet of this family in the pools that overlaps no `used` subnet.
    pub(crate) fn next_free(&self, family: Family, used: &[UsedSubnet]) -> Option<IpNet> {
        self.0.iter().filter(|pool| Family::of(pool.base.addr()) == family).find_map(|pool| pool.next_free(used))
    }

    pub(crate) fn names(&self) -> String {
        self.0.iter().map(|pool| pool.base).join(", ")
    }
}

impl Pool {
    /// Checks that subnets with the prefix length `size` fit into the pool, and have at least four addresses.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let Self { base, size } = self;
        let shortest = base.prefix_len();
        let longest = base.max_prefix_len() - 2;
        if *size < shortest || *size > longest {
            let msg = format!(
                "size = {size} is not between {shortest} and {longest}; size is the prefix length of each subnet that \
                 is taken from {base}"
            );
            return Err(Error::config(msg));
        }
        Ok(())
    }

    fn next_free(&self, used: &[UsedSubnet]) -> Option<IpNet> {
        let mut candidate = IpNet::new_assert(self.base.network(), self.size);
        while self.base.contains(&candidate) {
            let Some(other) = find_overlap(used, &candidate) else { return Some(candidate) };
            let skipped_subnet = if other.subnet.contains(&candidate) { other.subnet } else { candidate };
            candidate = IpNet::new_assert(address_after(skipped_subnet)?, self.size);
        }
        None
    }
}

/// Returns the first address after a subnet, or `None` if the subnet is at the end of the address space.
fn address_after(subnet: IpNet) -> Option<IpAddr> {
    first_address(subnet.broadcast().into())
}

/// Returns an overlay's default IPv4 subnet. It is derived from a hash of the network's name, so that every host
/// chooses the same subnet.
pub(crate) fn derived_overlay_subnet(network: &str) -> IpNet {
    let digest = Sha256::digest(network);
    let hash = u32::from_be_bytes([digest[4], digest[5], digest[6], digest[7]]);
    let subnet_count = 1 << (OVERLAY_SUBNET_PREFIX - OVERLAY_POOL_PREFIX);
    let subnet_index = hash % subnet_count;
    let address = OVERLAY_POOL_START.to_bits() | subnet_index << (32 - OVERLAY_SUBNET_PREFIX);
    Ipv4Net::new_assert(Ipv4Addr::from_bits(address), OVERLAY_SUBNET_PREFIX).into()
}

/// Returns a unique local IPv6 subnet (RFC 4193). It is derived from a hash of the network's name, so that every host
/// of an overlay chooses the same subnet.
pub(crate) fn derived_ula(network: &str) -> IpNet {
    let digest = Sha256::digest(network);
    let mut address = [0; 16];
    address[0] = 0xfd;
    address[1..8].copy_from_slice(&digest[..7]);
    Ipv6Net::new_assert(address.into(), 64).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::create::settings::CreateSettings;

    fn pools(text: &str) -> Pools {
        CreateSettings::parse(&format!("default-address-pools = {text}")).unwrap().pools()
    }

    fn used(subnets: &[&str]) -> Vec<UsedSubnet> {
        subnets.iter().map(|subnet| UsedSubnet { subnet: subnet.parse().unwrap(), user: String::new() }).collect()
    }

    fn next(pools: &Pools, family: Family, subnets: &[&str]) -> Option<String> {
        pools.next_free(family, &used(subnets)).map(|subnet| subnet.to_string())
    }

    #[test]
    fn the_first_free_subnet_of_a_pool_is_chosen() {
        let pools = pools(r#"[{ base = "10.1.0.0/22", size = 24 }, { base = "10.9.0.0/16", size = 20 }]"#);
        for (used, expected) in [
            (&[][..], "10.1.0.0/24"),
            (&["10.1.0.0/24"], "10.1.1.0/24"),
            (&["10.1.0.7/32", "10.1.1.128/25", "10.1.3.0/24"], "10.1.2.0/24"),
            (&["10.1.0.0/23"], "10.1.2.0/24"),
            (&["10.0.0.0/14"], "10.9.0.0/20"),
            (&["10.0.0.0/14", "10.9.0.0/17"], "10.9.128.0/20"),
        ] {
            assert_eq!(next(&pools, Family::V4, used).as_deref(), Some(expected), "{used:?}");
        }
        assert_eq!(next(&pools, Family::V4, &["10.0.0.0/8"]), None);
        assert_eq!(next(&pools, Family::V6, &[]), None);
    }

    #[test]
    fn pools_may_end_with_the_last_address_and_have_many_subnets() {
        let last = pools(r#"[{ base = "255.255.255.0/24", size = 24 }, { base = "fd00::/8", size = 64 }]"#);
        assert_eq!(next(&last, Family::V4, &["255.255.255.0/24"]), None);
        assert_eq!(next(&last, Family::V6, &["fd00::/9"]).as_deref(), Some("fd80::/64"));
    }

    #[test]
    fn subnets_that_follow_from_a_name_are_valid() {
        for name in ["web", "db", "a"] {
            let overlay = derived_overlay_subnet(name);
            assert!("10.128.0.0/9".parse::<IpNet>().unwrap().contains(&overlay) && overlay.trunc() == overlay);
            let ula = derived_ula(name);
            assert!("fd00::/8".parse::<IpNet>().unwrap().contains(&ula) && ula.trunc() == ula);
        }
        assert_ne!(derived_overlay_subnet("web"), derived_overlay_subnet("db"));
    }
}
