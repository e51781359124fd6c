//! Indexes the containers of one network: by name for A and AAAA queries, and by address for PTR queries.
//!
//! An overlay network also has containers on other hosts. If several containers share a name, their addresses are
//! sorted by readiness and then by distance, so that clients prefer the nearest container that is ready.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;

use model::{EndpointMode, Readiness, aliases, is_domain_name};
use resolver_client::Container;

/// Hosts whose round-trip times differ by at most this time count as equally near, so clients are load-balanced across
/// them.
const SAME_DISTANCE: Duration = Duration::from_millis(2);

/// What the resolver knows about a network.
#[derive(Debug, Clone, Default)]
pub(crate) struct NetworkIndex {
    /// The network's name, in lower case.
    pub(crate) name: String,
    /// The name of the network's file.
    pub(crate) file_name: String,
    pub(crate) endpoint_mode: EndpointMode,
    /// Whether the network is internal, as with Docker's `--internal`.
    pub(crate) internal: bool,
    /// The network's DNS domain (the key `domainName`), for example `dns.podman`.
    pub(crate) domain: Option<String>,
    pub(crate) gateways: BTreeSet<IpAddr>,
    /// The network's upstream servers. If the list is empty, the host's DNS servers are used.
    pub(crate) upstream_servers: Vec<IpAddr>,
    /// Maps each container name to its sorted addresses. While a container moves to another host and keeps its IP
    /// address, that address may be listed twice: once for each host.
    names: HashMap<String, Vec<Address>>,
    /// The index for reverse lookups: maps an IP address to the location and PTR name of its container. If several
    /// containers have the address, the nearest comes first.
    reverse: HashMap<IpAddr, Vec<(Location, Option<String>)>>,
    /// The addresses of the containers that were connected with the option `preferLocal`, by their endpoint hashes.
    pub(crate) preferring_local: HashMap<String, Vec<IpAddr>>,
    /// The addresses and the name of each local container, by its endpoint hash.
    local_names: HashMap<String, Vec<(IpAddr, String)>>,
}

/// An address of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) readiness: Readiness,
    pub(crate) location: Location,
    pub(crate) ip: IpAddr,
    /// Whether the name under which the address is listed is an alias of the container.
    is_alias: bool,
}

/// Returns the addresses of a name whose containers have the best readiness.
pub(crate) fn most_ready(addresses: &[Address]) -> &[Address] {
    addresses.chunk_by(|one, next| one.readiness == next.readiness).next().unwrap_or_default()
}

/// Where a container runs. Nearer locations sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    ThisHost,
    /// On another host, with the round-trip time to that host.
    OtherHost(Duration),
}

impl Location {
    /// Whether two locations count as equally near. `self` must be the nearer of the two.
    pub(crate) fn is_as_near_as(self, farther: Self) -> bool {
        match (self, farther) {
            (Self::OtherHost(near), Self::OtherHost(far)) => far.saturating_sub(near) <= SAME_DISTANCE,
            _ => self == farther,
        }
    }
}

/// Whether an entry is added to the name index and the reverse index, or removed from them.
#[derive(Clone, Copy)]
enum Change {
    Add,
    Remove,
}

impl NetworkIndex {
    /// Creates a network without containers.
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.to_ascii_lowercase(), file_name: name.to_owned(), ..Self::default() }
    }

    /// Returns the key by which a container's networks are sorted for a query. As in Docker, they are sorted by name,
    /// with internal networks last.
    pub(crate) fn search_order(&self) -> (bool, &str) {
        (self.internal, &self.name)
    }

    /// Returns the name of the local container that `select` accepts, by its endpoint hash and one of its addresses.
    pub(crate) fn find_local_name(&self, select: impl Fn(&String, IpAddr) -> bool) -> Option<&str> {
        self.local_names.iter().find_map(|(endpoint, names)| {
            names.iter().find(|(address, _)| select(endpoint, *address)).map(|(_, name)| name.as_str())
        })
    }

    /// Updates the indexes after one of the network's files in `/run/cnm-dns` has changed. `old` and `new` have one
    /// line per container. Only the lines that differ are parsed.
    pub(crate) fn replace_containers(&mut self, old: &str, new: &str) {
        let old: HashSet<&str> = old.lines().collect();
        let new: HashSet<&str> = new.lines().collect();
        old.difference(&new).for_each(|line| self.change_container(Change::Remove, line));
        new.difference(&old).for_each(|line| self.change_container(Change::Add, line));
    }

    fn change_container(&mut self, change: Change, line: &str) {
        let container = Container::parse(line);
        let location = if container.is_local { Location::ThisHost } else { Location::OtherHost(container.round_trip) };
        // The PTR name is `CONTAINER.NETWORK`, or just `CONTAINER` if the network's name is not valid in DNS.
        let reverse_name = container.names.first().and_then(|name| {
            let candidates = [format!("{name}.{}", self.name), name.clone()];
            candidates.into_iter().find(|candidate| is_domain_name(candidate))
        });

        // The aliases directly follow the first name.
        let alias_positions = 1..=aliases(&container.id, &container.names).len();
        for &ip in &container.addresses {
            for (position, name) in container.names.iter().enumerate() {
                let is_alias = alias_positions.contains(&position);
                let address = Address { readiness: container.readiness, location, ip, is_alias };
                change.apply(&mut self.names, name.to_ascii_lowercase(), address);
            }
            change.apply(&mut self.reverse, ip, (location, reverse_name.clone()));
            let Some(endpoint) = &container.endpoint else { continue };
            let name = container.names.first().unwrap_or(&container.id);
            change.apply(&mut self.local_names, endpoint.clone(), (ip, name.clone()));
            if container.prefers_local {
                change.apply(&mut self.preferring_local, endpoint.clone(), ip);
            }
        }
    }

    /// Returns the addresses for `NAME`, `NAME.NETWORK` or `tasks.NAME`, or `None` if no container has the name.
    ///
    /// The form `tasks.NAME` comes from Docker Swarm, and lists all replicas. The other forms list the replicas with
    /// the best readiness.
    pub(crate) fn resolve(&self, name: &str) -> Option<Cow<'_, [Address]>> {
        if let Some(addresses) = self.resolve_container(name) {
            return Some(most_ready(addresses).into());
        }

        let service = name.strip_prefix("tasks.")?;
        // A container's alias can be a public domain, like `example.com`. Do not resolve `tasks.example.com` to that
        // container: the name may really exist in the public DNS, so the upstream servers must get the query.
        if self.is_public_alias(service) {
            return None;
        }
        let mut addresses = self.resolve_container(service)?.to_vec();
        addresses.sort_by_key(|address| address.location);
        Some(addresses.into())
    }

    /// Like [`Self::resolve`], but leaves out the containers on other hosts, and does not apply to `tasks.NAME`.
    pub(crate) fn resolve_locally(&self, name: &str) -> Option<Vec<Address>> {
        let mut addresses = self.resolve_container(name)?.to_vec();
        addresses.retain(|address| address.location == Location::ThisHost);
        addresses.truncate(most_ready(&addresses).len());
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Returns the names of services that `name` can stand for. `api.shop` and `api.dns.podman` are both the service
    /// `api`, so that they have one virtual address.
    pub(crate) fn service_names<'a>(&self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let without_domain = self.domain.as_deref().and_then(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        [without_domain, Some(name), self.without_network_name(name)].into_iter().flatten()
    }

    /// Returns `NAME` for `NAME.NETWORK`.
    pub(crate) fn without_network_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_suffix(&self.name)?.strip_suffix('.')
    }

    /// Returns the addresses of all containers that have exactly this name.
    pub(crate) fn replicas(&self, name: &str) -> &[Address] {
        self.names.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether some container has `name` as an alias.
    pub(crate) fn is_alias(&self, name: &str) -> bool {
        self.replicas(name).iter().any(|address| address.is_alias)
    }

    /// Returns the addresses for `NAME` or `NAME.NETWORK`.
    fn resolve_container(&self, name: &str) -> Option<&[Address]> {
        let addresses = self.names.get(name).or_else(|| self.names.get(self.without_network_name(name)?));
        addresses.map(Vec::as_slice)
    }

    /// Whether `name` is a container's name that may also exist in the public DNS, like the alias `example.com`.
    pub(crate) fn is_public_alias(&self, name: &str) -> bool {
        name.contains('.') && self.names.contains_key(name) && !self.is_in_domain(name)
    }

    /// Returns the PTR name of the container with this address, usually `CONTAINER.NETWORK`.
    pub(crate) fn name_of(&self, address: IpAddr) -> Option<&str> {
        self.reverse.get(&address)?.first()?.1.as_deref()
    }

    /// Whether `address` belongs to a local or remote container of the network.
    pub(crate) fn has_container_at(&self, address: IpAddr) -> bool {
        self.reverse.contains_key(&address)
    }

    pub(crate) fn local_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let is_local = |containers: &[(Location, _)]| matches!(containers, [(Location::ThisHost, _), ..]);
        self.reverse.iter().filter(move |(_, containers)| is_local(containers)).map(|(address, _)| *address)
    }

    /// Whether the network configures upstream DNS servers, and all of them are the network's own gateway addresses.
    pub(crate) fn forwards_only_to_gateways(&self) -> bool {
        !self.upstream_servers.is_empty() && self.upstream_servers.iter().all(|server| self.gateways.contains(server))
    }

    /// Whether a name is a subdomain of the network's domain. No upstream server knows such names.
    pub(crate) fn is_in_domain(&self, name: &str) -> bool {
        self.domain.as_ref().and_then(|domain| name.strip_suffix(domain)).is_some_and(|host| host.ends_with('.'))
    }
}

impl Change {
    /// Adds `value` to the sorted list at `key`, or removes it. A key whose list becomes empty is deleted.
    fn apply<K: Eq + Hash, V: Ord>(self, index: &mut HashMap<K, Vec<V>>, key: K, value: V) {
        match self {
            Self::Add => {
                let list = index.entry(key).or_insert_with(|| Vec::with_capacity(1));
                list.insert(list.partition_point(|listed| *listed < value), value);
            }
            Self::Remove => {
                let Some(list) = index.get_mut(&key) else { return };
                if let Ok(position) = list.binary_search(&value) {
                    list.remove(position);
                }
                if list.is_empty() {
                    index.remove(&key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LINES: &str = "c0ffee 10.1.0.2 fd00::2 web,Db,c0ffee,a9bcd915bbe82469\n@192.0.2.2/cafe 10.1.2.2  web,cafe\n";

    #[test]
    fn names_are_found_with_and_without_the_network() {
        let mut network = NetworkIndex::new("Shop");
        network.replace_containers("", LINES);
        for name in ["db", "db.shop", "c0ffee"] {
            assert_eq!(network.resolve(name).map(|addresses| addresses.len()), Some(2), "{name}");
        }
        assert_eq!(network.resolve("web").map(|addresses| addresses.len()), Some(3));
        for name in ["a9bcd915bbe82469", "shop", "dbshop", "db.other", ""] {
            assert_eq!(network.resolve(name), None, "{name}");
        }
        assert_eq!(network.name_of([10, 1, 0, 2].into()), Some("web.shop"));
        assert_eq!(network.name_of([10, 1, 0, 9].into()), None);
    }

    #[test]
    fn an_address_has_a_name_in_a_network_whose_name_is_too_long_for_dns() {
        let mut network = NetworkIndex::new(&"n".repeat(64));
        network.replace_containers("", LINES);
        assert_eq!(network.name_of([10, 1, 0, 2].into()), Some("web"));
    }

    proptest! {
        /// The files share few names and addresses, so one address is often on two hosts.
        #[test]
        fn changes_give_the_same_index_as_reading_all_files(
            changes in proptest::collection::vec((0usize..3, "(@?[ab] 10\\.0\\.0\\.[12]  [xy](,[xyz]){0,2}\n){0,3}"), 0..12),
        ) {
            let (mut files, mut changed) = ([const { String::new() }; 3], NetworkIndex::new("web"));
            for (file, text) in changes {
                changed.replace_containers(&files[file], &text);
                files[file] = text;
            }
            let mut read = NetworkIndex::new("web");
            files.iter().for_each(|text| read.replace_containers("", text));
            prop_assert_eq!((changed.names, changed.reverse), (read.names, read.reverse));
        }
    }
}
