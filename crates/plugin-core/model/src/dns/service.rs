//! Services: names that several containers, the *replicas*, share. This module ranks replicas, and derives a service's
//! virtual address.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use strum::{Display, EnumString, IntoStaticStr};

use crate::Family;
use crate::hash::hash;

/// The domain with the names of virtual addresses, like `api.vip.internal`. ICANN has reserved `internal` for private
/// use, so no public name is in it.
pub const VIRTUAL_DOMAIN: &str = "vip.internal";
/// The prefix of the short names of virtual addresses, like `vip.api`. Such a name may be a public one, too.
pub const VIRTUAL_PREFIX: &str = "vip.";
/// The first IPv4 virtual address. The range is reserved (class E), so hardly any network uses it.
const FIRST_ADDRESS: u32 = Ipv4Addr::new(240, 0, 0, 0).to_bits();
/// The number of virtual addresses. The range ends before 255.0.0.0/8, which has the broadcast address.
const ADDRESS_COUNT: u32 = 15 << 24;
/// The /96 of the IPv6 virtual addresses, with a randomly chosen prefix (RFC 4193).
const PREFIX6: u128 = Ipv6Addr::new(0xfd4f, 0xd378, 0x53ee, 0, 0, 0, 0, 0).to_bits();
/// The bridge of the interface that Docker adds to an overlay's container for the default route. That network has no
/// names.
pub const DOCKER_GATEWAY_BRIDGE: &str = "docker_gwbridge";
/// The length of the short container ids that podman and Docker print.
pub const SHORT_ID_LENGTH: usize = 12;

/// How well a container can take new connections, the best first. DNS, ingress and virtual addresses all use the
/// replicas with the best readiness, so a service never loses its last replica because of health.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display, EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Readiness {
    /// The container is healthy, or has no health check.
    #[default]
    Ready,
    /// `cnm drain` was run for the container, which still works.
    Drained,
    /// The container has not passed its first health check.
    Starting,
    /// The container fails its health check.
    Unhealthy,
    /// The container has got its stop signal.
    Stopping,
    /// The container's processes are frozen.
    Paused,
}

impl Readiness {
    /// Returns the word for this readiness in files, gossip and outputs.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Reverses [`Readiness::name`].
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}

/// The causes of a container's readiness. They are separate, so that a passed health check does not undo `cnm drain`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadinessCauses {
    /// Whether `cnm drain` was run for the container.
    pub is_drained: bool,
    /// What the container's engine has reported.
    pub health: Readiness,
}

impl ReadinessCauses {
    /// Returns the readiness that the worse cause gives.
    #[must_use]
    pub fn readiness(self) -> Readiness {
        if self.is_drained { self.health.max(Readiness::Drained) } else { self.health }
    }
}

/// What a network's aliases resolve to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EndpointMode {
    /// The addresses of the replicas.
    #[default]
    RoundRobin,
    /// The alias's virtual address.
    VirtualAddress,
}

/// A service's virtual address, which has an IPv4 form and an IPv6 form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualAddress(pub Ipv4Addr);

impl VirtualAddress {
    /// Returns the address of the service `name`. It is a hash, so that it is the same on all hosts and at all times.
    #[must_use]
    pub fn of(network: &str, name: &str) -> Self {
        // The space keeps `a.b` in the network `c` apart from `a` in the network `b.c`.
        Self::at(u32::from_be_bytes(hash(&format!("{name} {}", network.to_ascii_lowercase()))))
    }

    /// Returns the address that a container uses if another of its services has this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self::at(self.0.to_bits().wrapping_sub(FIRST_ADDRESS) + 1)
    }

    const fn at(offset: u32) -> Self {
        Self(Ipv4Addr::from_bits(FIRST_ADDRESS + offset % ADDRESS_COUNT))
    }

    /// Returns the IPv4 or IPv6 form of the address.
    #[must_use]
    pub fn ip(self, family: Family) -> IpAddr {
        if family.is_v6() { Ipv6Addr::from_bits(PREFIX6 | u128::from(self.0.to_bits())).into() } else { self.0.into() }
    }
}

/// Returns the name of a service's virtual address.
#[must_use]
pub fn virtual_name(service: &str) -> String {
    format!("{service}.{VIRTUAL_DOMAIN}")
}

/// Reverses [`virtual_name`]. `None` if the name, which must be in lower case, is not in [`VIRTUAL_DOMAIN`].
#[must_use]
pub fn service_of_virtual_name(name: &str) -> Option<&str> {
    name.strip_suffix(VIRTUAL_DOMAIN)?.strip_suffix('.')
}

/// Returns the replicas of each service among `containers`, by the service's name in lower case. A service is an alias,
/// or another name that several containers share. `id_and_names` returns a container's id and its DNS names.
pub fn group_by_service<T>(
    containers: &[T],
    id_and_names: impl Fn(&T) -> (&str, &[String]),
) -> BTreeMap<String, Vec<&T>> {
    let mut by_name: BTreeMap<String, Vec<&T>> = BTreeMap::new();
    let mut all_aliases = HashSet::new();
    for container in containers {
        let (id, names) = id_and_names(container);
        let own_aliases = aliases(id, names);
        all_aliases.extend(own_aliases.iter().map(|alias| alias.to_ascii_lowercase()));

        let mut own_names = HashSet::new();
        for (position, name) in names.iter().enumerate() {
            let name = name.to_ascii_lowercase();
            // After the aliases, `api.dns.podman` is only another form of `api`.
            let has_domain = position > own_aliases.len()
                && name.match_indices('.').any(|(dot, _)| own_names.contains(&name[..dot]));
            if !has_domain && own_names.insert(name.clone()) {
                by_name.entry(name).or_default().push(container);
            }
        }
    }

    by_name.retain(|name, replicas| replicas.len() > 1 || all_aliases.contains(name));
    by_name
}

/// Returns the aliases among a container's DNS names. `id` is the container id.
///
/// All runtimes pass the container's own name first, then its aliases, and then its short id. A host name and the names
/// with the network's domain follow.
#[must_use]
pub fn aliases<'a>(id: &str, names: &'a [String]) -> &'a [String] {
    let own_short_id = id.get(..SHORT_ID_LENGTH).unwrap_or(id);
    // For Docker, `id` is the endpoint's id, so the container's short id is recognised by its form.
    let is_short_id = |name: &String| {
        name.eq_ignore_ascii_case(own_short_id)
            || (name.len() == SHORT_ID_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let Some((own_name, others)) = names.split_first() else { return &[] };
    // A container whose name is its short id has that name only once.
    let is_own_name_with_domain =
        |name: &String| name.strip_prefix(own_name.as_str()).is_some_and(|rest| rest.starts_with('.'));
    let end = others.iter().position(is_short_id).or_else(|| others.iter().position(is_own_name_with_domain));
    &others[..end.unwrap_or(others.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passed_health_check_does_not_undo_a_drain() {
        let readiness = |is_drained, health| ReadinessCauses { is_drained, health }.readiness();
        assert_eq!(readiness(true, Readiness::Ready), Readiness::Drained);
        assert_eq!(readiness(true, Readiness::Unhealthy), Readiness::Unhealthy);
        assert_eq!(readiness(false, Readiness::Ready), Readiness::Ready);
    }

    /// Clients keep an address for as long as they run, also across an upgrade.
    #[test]
    fn a_virtual_address_is_the_same_in_every_release() {
        let address = VirtualAddress::of("Shop", "api");
        assert_eq!(
            Family::BOTH.map(|family| address.ip(family).to_string()),
            ["251.168.66.65", "fd4f:d378:53ee::fba8:4241"]
        );
        assert_ne!(address, VirtualAddress::of("other", "api"));
    }

    #[test]
    fn the_address_after_the_last_is_the_first() {
        assert_eq!(VirtualAddress(Ipv4Addr::new(254, 255, 255, 255)).next().0, Ipv4Addr::new(240, 0, 0, 0));
    }

    #[test]
    fn own_names_ids_and_host_names_are_no_aliases() {
        let aliases_of = |names: &str| {
            let names: Vec<String> = names.split(',').map(str::to_owned).collect();
            aliases("cnm-0123456789", &names).join(",")
        };
        assert_eq!(aliases_of("web-1,web,www,cnm-01234567,web-1.dns.podman"), "web,www");
        assert_eq!(aliases_of("web-1,web,a9bcd915bbe8,hostname,cnm-01234567"), "web");
        assert_eq!(aliases_of("cnm-01234567,cnm-01234567.dns.podman"), "");
        assert_eq!(aliases_of("cnm-01234567,web,cnm-01234567.dns.podman,web.dns.podman"), "web");
        assert_eq!(aliases_of("web,web.example.com,cnm-01234567"), "web.example.com");
    }
}
