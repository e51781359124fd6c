//! Each host assigns addresses of its own parts of a network's subnets. It claims them before its first container.
//!
//! A host writes a new claim to its state and waits a second. If two hosts have claimed the same part, the earlier claim stays. Of two
//! new ones, that of the lower host id does. The other host takes the next free part. So a part can only have two hosts if they did not
//! hear each other; afterwards, one of them gets another part for its new containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use agent_protocol::{Check, HostParts, Problem, SharedNetwork};
use ipnet::IpNet;
use model::interface::first_address;
use model::{Mac, other_parts, preferred_part};
use tokio::time::Instant;
use tracing::{debug, info};

use super::memory::{HostId, KnownHost, OwnClaim, unix_time};
use super::records::Claim;
use super::{Cluster, MemberNetwork, definition, network_problem};
use crate::networks::{LocalNetwork, Vni};

/// How long the other hosts have to contradict a new claim.
const CLAIM_TIME: Duration = Duration::from_secs(1);
/// How long ADD may wait. The plugin gives up after five seconds.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// How much later than a request a host must be heard, so that it certainly was alive when the request arrived. Other hosts tell
/// about a heartbeat for this time.
const RELAY_TIME: Duration = Duration::from_millis(1300);
/// How long an accepted container may need until the kernel shows it. If it does not, its ADD has failed.
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// How often [`OwnClaim::used`] is written, in seconds.
const USED_INTERVAL: u64 = 3600;

/// The order of claims: time of the claim, id and address of the host. If several hosts have claimed one part, it belongs to the host with
/// the lowest rank.
type Rank = (u64, HostId, SocketAddr);

impl Cluster {
    /// Checks whether this host can take part in a network, and claims its parts of the subnets. `None`: ask again when something
    /// has changed. `waited` is the time since the first question.
    ///
    /// # Errors
    /// When another host has a different definition, the same tunnel address, the same range of addresses, or a requested address.
    pub async fn join(&mut self, check: &Check, waited: Duration) -> Option<Result<Option<HostParts>, Problem>> {
        let is_fixed = |part: &&IpNet| !check.host_prefixes.keys().any(|subnet| subnet.contains(*part));
        let fixed: Vec<IpNet> = check.parts.iter().filter(is_fixed).copied().collect();
        let network = &check.definition.name;
        if let Err(problem) = definition::check(check.vni, &check.definition, &fixed, check.local, self.others()) {
            return Some(Err(problem));
        }
        if let Some((part, host)) = fixed.iter().find_map(|part| Some((part, self.find_earlier_claim(check, *part)?))) {
            return Some(Err(definition::same_part(check.vni, network, &host, part)));
        }
        if check.claim && !self.knows_endpoints(check).await && waited < MAX_WAIT {
            return None;
        }
        if let Some((address, host)) =
            check.requested.iter().find_map(|address| Some((address, self.holder(check, *address)?)))
        {
            let was_alive = self.replicas.silence(host.0) + RELAY_TIME < waited;
            return (was_alive || waited >= MAX_WAIT).then(|| {
                let what = format!("{address} belongs to {} on {}", host.2, host.1);
                let advice = "stop that container first, or request another address";
                Err(network_problem(check.vni, network, &host.1, &what, advice))
            });
        }
        if check.claim
            && let Err(problem) = self.claim(check, &fixed)
        {
            return Some(Err(problem));
        }
        match self.host_parts(check.vni) {
            parts if !check.claim => Some(Ok(parts)),
            Some(parts) if self.has_free_address(check, &parts) => {
                if let Some(network) = self.networks.get_mut(&check.vni).filter(|_| check.requested.is_empty()) {
                    network.accepted.retain(|time| time.elapsed() < CONNECT_TIME);
                    network.accepted.push_back(Instant::now());
                }
                Some(Ok(Some(parts)))
            }
            _ if check.host_prefixes.is_empty() => Some(Ok(None)),
            _ => (waited >= MAX_WAIT).then(|| {
                let what = "this host has not got a part of the subnet yet";
                let advice = "try again in a few seconds; `cnm overlay` shows whether the other hosts answer";
                Err(network_problem(check.vni, network, &self.this.record.name, what, advice))
            }),
        }
    }

    /// Whether the endpoints of the other hosts have arrived. Asks for them if this host has no container in the network yet.
    async fn knows_endpoints(&mut self, check: &Check) -> bool {
        if !self.networks.contains_key(&check.vni) {
            let definition = check.definition.clone();
            let local = LocalNetwork { definition, vtep: check.local, endpoints: BTreeMap::new() };
            if let Err(error) = self.add_network(check.vni, local).await {
                debug!("cannot ask for the endpoints of VNI {}: {error:#}", check.vni);
            }
            self.notify.notify_one();
        }
        self.networks.get(&check.vni).is_none_or(|network| network.joined)
    }

    /// How the cluster defines a network, if any host has it.
    #[must_use]
    pub fn find_network(&self, name: &str) -> Option<SharedNetwork> {
        let claims = self.memory.hosts.values().flat_map(|host| host.claims.values()).map(|claim| &claim.network);
        if let Some(network) = claims.filter(|network| network.name == name).min() {
            return Some(network.clone());
        }
        let networks = self.others().flat_map(|host| &host.networks);
        let (vni, record) = networks.into_iter().find(|(_, record)| record.definition.name == name)?;
        let (port, subnets) = (record.definition.port, record.definition.subnets.clone());
        Some(SharedNetwork {
            name: name.to_owned(),
            vni: *vni,
            port,
            mtu: None,
            subnets,
            host_prefixes: BTreeMap::new(),
            encrypted: record.definition.encrypted,
            ingress: false,
        })
    }

    /// Tells the other hosts about a network that was created on this one.
    pub fn define_network(&mut self, network: SharedNetwork) {
        let own = self.memory.claims.entry(network.vni).or_insert_with(|| OwnClaim {
            claim: Claim { network: network.clone(), parts: BTreeMap::new() },
            used: unix_time(),
        });
        own.claim.network = network;
        self.claims_changed();
    }

    /// Releases what this host has claimed in a network, because it was removed.
    pub fn release(&mut self, vni: Vni) {
        if self.memory.claims.remove(&vni).is_some() {
            self.claims_changed();
        }
    }

    /// This host's parts of a network's subnets, without those that it does not use yet.
    #[must_use]
    pub fn host_parts(&self, vni: Vni) -> Option<HostParts> {
        let Claim { network, parts } = &self.memory.claims.get(&vni)?.claim;
        let mut parts: Vec<(u64, IpNet)> = parts.iter().filter_map(|(part, since)| Some(((*since)?, *part))).collect();
        parts.sort_unstable();
        let gateway = |subnet: &IpNet| {
            let existing = self.gateways(vni).find(|address| subnet.contains(address));
            let first = parts.iter().find(|(_, part)| subnet.contains(part));
            existing.or_else(|| first_address(first?.1))
        };
        let gateways = network.host_prefixes.keys().filter_map(gateway).collect();
        let gateway_mac = parts.first().map(|(_, part)| self.gateway_mac(vni, *part).to_string());
        let parts: BTreeSet<IpNet> = parts.iter().map(|(_, part)| *part).collect();
        let used = parts.iter().flat_map(|part| self.remote_addresses(vni, *part)).collect();
        (!parts.is_empty()).then_some(HostParts { parts, gateways, gateway_mac, used })
    }

    /// The MAC address of this host's gateway: that which containers remember, or one made from the id of the host. Its address would
    /// not do, because another host may get it. `part` tells copies of a virtual machine apart.
    fn gateway_mac(&self, vni: Vni, part: IpNet) -> Mac {
        let mut endpoints = self.networks.get(&vni).into_iter().flat_map(|network| &network.local.endpoints);
        let existing = endpoints.find(|(mac, endpoint)| endpoint.names.is_empty() && mac.is_of_gateway());
        let Mac([.., a, b, c, d]) = Mac::of_ip(part.addr());
        existing.map_or(Mac::of_gateway(self.memory.id as u32 ^ u32::from_be_bytes([a, b, c, d])), |(mac, _)| *mac)
    }

    /// Replaces this host's claims on parts that belong to other hosts, and begins to use new parts that no other host has claimed earlier.
    /// Returns whether anything has changed.
    pub(super) fn settle_claims(&mut self) -> bool {
        let mut changed = false;
        for vni in self.memory.claims.keys().copied().collect::<Vec<_>>() {
            let Claim { network, parts } = self.memory.claims[&vni].claim.clone();
            for (part, since) in parts {
                let Some(subnet) = network.host_prefixes.keys().find(|subnet| subnet.contains(&part)) else { continue };
                let own = (since.unwrap_or(u64::MAX), self.memory.id, self.this.address);
                let earlier = self.ranks(vni, *subnet, part).filter(|(rank, _)| *rank < own).count();
                let is_new = || self.new_claims.get(&(vni, part)).is_none_or(|written| written.elapsed() < CLAIM_TIME);
                let replacement = match earlier {
                    0 if since.is_some() || is_new() => continue,
                    0 => Some((part, Some(self.next_claim_time(vni)))),
                    // The hosts that have claimed this part at the same time take different ones.
                    count => self.free_parts(vni, *subnet, part).nth(count - 1).map(|part| (part, None)),
                };
                if earlier > 0 && since.is_some() {
                    let now = replacement.map_or("no part".to_owned(), |(part, _)| part.to_string());
                    info!(
                        "network {}: {part} belongs to another host, too; new containers get addresses of {now}",
                        network.name
                    );
                }
                self.new_claims.remove(&(vni, part));
                if let Some(own) = self.memory.claims.get_mut(&vni) {
                    own.claim.parts.remove(&part);
                    own.claim.parts.extend(replacement);
                }
                changed = true;
            }
        }
        if changed {
            self.claims_changed();
        }
        changed
    }

    /// Notes which networks this host uses, and forgets claims and hosts that are too old.
    pub(super) fn update_memory(&mut self) {
        let has_ended = |network: &MemberNetwork| network.is_visitor && !network.is_visited_lately();
        for vni in
            self.networks.iter().filter(|(_, network)| has_ended(network)).map(|(vni, _)| *vni).collect::<Vec<_>>()
        {
            self.networks.remove(&vni);
            self.replicas.remove_endpoints(vni);
        }
        let now = unix_time();
        for (vni, own) in &mut self.memory.claims {
            if self.networks.get(vni).is_some_and(|network| !network.is_visitor) && own.used + USED_INTERVAL <= now {
                own.used = now;
            }
        }
        let claims = self.memory.claims.len();
        self.memory.remove_expired();
        if self.memory.claims.len() != claims {
            self.claims_changed();
        }
    }

    /// Remembers when new claims were written for the other hosts.
    pub(super) fn note_written_claims(&mut self) {
        for (vni, own) in &self.memory.claims {
            for (part, _) in own.claim.parts.iter().filter(|(_, since)| since.is_none()) {
                self.new_claims.entry((*vni, *part)).or_insert_with(Instant::now);
            }
        }
    }

    fn claims_changed(&mut self) {
        self.unwritten = true;
        self.notify.notify_one();
    }

    /// Claims a part of each subnet in which this host has none, or few free addresses. `fixed` are ranges in the configuration.
    fn claim(&mut self, check: &Check, fixed: &[IpNet]) -> Result<(), Problem> {
        let (vni, definition) = (check.vni, &check.definition);
        let before = self.memory.claims.get(&vni).map(|own| own.claim.clone());
        let network = SharedNetwork {
            name: definition.name.clone(),
            vni,
            port: definition.port,
            mtu: before.as_ref().and_then(|claim| claim.network.mtu),
            subnets: definition.subnets.clone(),
            host_prefixes: check.host_prefixes.clone(),
            encrypted: definition.encrypted,
            ingress: check.ingress,
        };
        let mut parts = before.as_ref().map(|claim| claim.parts.clone()).unwrap_or_default();
        let prefix = |part: &IpNet| {
            check.host_prefixes.iter().find(|(subnet, _)| subnet.contains(part)).map(|(_, prefix)| *prefix)
        };
        parts.retain(|part, _| prefix(part) == Some(part.prefix_len()) || fixed.contains(part));
        for part in fixed {
            parts.entry(*part).or_insert_with(|| Some(unix_time()));
        }
        let used = before.as_ref().and_then(|_| self.memory.claims.get(&vni)).map_or_else(unix_time, |own| own.used);
        self.memory.claims.insert(vni, OwnClaim { claim: Claim { network, parts }, used });
        for (&subnet, &prefix) in &check.host_prefixes {
            let parts = self.memory.claims[&vni].claim.parts.keys().copied().filter(|part| subnet.contains(part));
            let (free, size) = parts.fold((0, 0), |(free, size), part| {
                let capacity = capacity(part);
                (free + capacity.saturating_sub(self.count_addresses(vni, part)), size + capacity)
            });
            // A new claim takes a second, so it is made before the parts are full.
            if size > 0 && free > size / 8 + self.count_connecting(vni) {
                continue;
            }
            let new = self.choose_part(check, subnet, prefix);
            if let Some(own) = self.memory.claims.get_mut(&vni) {
                match new {
                    Some((part, since)) => drop(own.claim.parts.insert(part, since)),
                    None if free > 0 => {}
                    None => {
                        let what = format!("other hosts have all parts of {subnet}");
                        let advice = "create the network with a larger subnet and smaller parts on all hosts: \
                                      --subnet 10.128.0.0/14 -o hostPrefix=26";
                        return Err(network_problem(vni, &definition.name, &self.this.record.name, &what, advice));
                    }
                }
            }
        }
        if before.as_ref() != Some(&self.memory.claims[&vni].claim) {
            self.claims_changed();
        }
        Ok(())
    }

    /// Chooses a free part of a subnet: that of the existing gateway, that which the tunnel address selects, or the next one. Also
    /// returns since when it belongs to this host, if containers use it already.
    fn choose_part(&self, check: &Check, subnet: IpNet, prefix: u8) -> Option<(IpNet, Option<u64>)> {
        let vni = check.vni;
        let parts = &self.memory.claims[&vni].claim.parts;
        let is_free = |part: &IpNet| !parts.contains_key(part) && self.ranks(vni, subnet, *part).next().is_none();
        let used = self.gateways(vni).find(|address| subnet.contains(address));
        let used = used.and_then(|address| IpNet::new(address, prefix).ok()).map(|part| part.trunc());
        if let Some(used) = used.filter(is_free) {
            return Some((used, Some(self.next_claim_time(vni))));
        }
        let preferred = preferred_part(subnet, prefix, check.local);
        let free = if is_free(&preferred) { Some(preferred) } else { self.free_parts(vni, subnet, preferred).next() };
        free.map(|part| (part, None))
    }

    /// The parts of a subnet after `part` that no host has claimed.
    fn free_parts(&self, vni: Vni, subnet: IpNet, part: IpNet) -> impl Iterator<Item = IpNet> {
        let own = &self.memory.claims[&vni].claim.parts;
        other_parts(subnet, part)
            .filter(move |part| !own.contains_key(part) && self.ranks(vni, subnet, *part).next().is_none())
    }

    /// The claims of other hosts on a part.
    fn ranks(&self, vni: Vni, subnet: IpNet, part: IpNet) -> impl Iterator<Item = (Rank, &KnownHost)> {
        self.memory.hosts.values().filter_map(move |host| Some((rank(host, vni, subnet, part)?, host)))
    }

    /// The name of the host that has claimed a range of this host's configuration earlier.
    fn find_earlier_claim(&self, check: &Check, part: IpNet) -> Option<String> {
        let own = self.memory.claims.get(&check.vni).and_then(|own| *own.claim.parts.get(&part)?);
        let own = (own.unwrap_or(u64::MAX), self.memory.id, self.this.address);
        let claims = self.memory.hosts.values().filter_map(|host| {
            let claim = host.claims.get(&check.vni)?;
            let since = claim.parts.iter().filter(|(other, _)| overlap(**other, part)).filter_map(|(_, since)| *since);
            Some(((since.min()?, host.id.unwrap_or_default(), host.address), host))
        });
        claims.filter(|(rank, _)| *rank < own).min_by_key(|(rank, _)| *rank).map(|(_, host)| host.name.clone())
    }

    /// A time for a new claim, later than those of this host's other parts: the first part has the gateway.
    fn next_claim_time(&self, vni: Vni) -> u64 {
        let parts = self.memory.claims.get(&vni).into_iter().flat_map(|own| own.claim.parts.values());
        parts.filter_map(|since| *since).max().map_or(0, |last| last + 1).max(unix_time())
    }

    /// The addresses of this host's bridge in a network.
    fn gateways(&self, vni: Vni) -> impl Iterator<Item = IpAddr> {
        self.networks.get(&vni).into_iter().flat_map(|network| network.local.gateways())
    }

    /// The addresses in a part that containers on other hosts have.
    fn remote_addresses(&self, vni: Vni, part: IpNet) -> Vec<IpAddr> {
        let is_remote =
            |address: &IpAddr| part.contains(address) && !self.local_addresses(vni).any(|own| own == *address);
        match self.addresses.get(&vni) {
            // The network may have many thousands.
            Some(Some(all)) if capacity(part) < all.len() as u128 => {
                part.hosts().filter(|address| all.contains(address)).filter(is_remote).collect()
            }
            Some(Some(all)) => all.iter().copied().filter(is_remote).collect(),
            Some(None) | None => {
                let endpoints =
                    self.others().filter_map(|host| host.endpoints.get(&vni)).flat_map(|found| found.values());
                let addresses = endpoints.flat_map(|record| record.endpoint.addresses.iter().copied());
                addresses.filter(|address| part.contains(address)).collect()
            }
        }
    }

    /// The addresses of this host's containers and its gateway.
    fn local_addresses(&self, vni: Vni) -> impl Iterator<Item = IpAddr> {
        let endpoints = self.networks.get(&vni).into_iter().flat_map(|network| network.local.endpoints.values());
        endpoints.flat_map(|endpoint| endpoint.addresses.iter().copied())
    }

    /// Number of addresses of a part that any endpoint has.
    fn count_addresses(&self, vni: Vni, part: IpNet) -> u128 {
        let local = self.local_addresses(vni).filter(|address| part.contains(address)).count();
        (local + self.remote_addresses(vni, part).len()) as u128
    }

    /// Number of containers that may have got an address which the kernel does not show yet.
    fn count_connecting(&self, vni: Vni) -> u128 {
        let accepted = self.networks.get(&vni).into_iter().flat_map(|network| &network.accepted);
        // The bridge gets its address with the first container.
        let gateway = self.gateways(vni).next().is_none();
        accepted.filter(|time| time.elapsed() < CONNECT_TIME).count() as u128 + u128::from(gateway)
    }

    /// Whether one more container gets an address of each subnet. If another part is being claimed, that must be certain.
    fn has_free_address(&self, check: &Check, own: &HostParts) -> bool {
        let vni = check.vni;
        let is_claiming = self.memory.claims.get(&vni).is_some_and(|own| own.claim.parts.values().any(Option::is_none));
        let reserved = if is_claiming { self.count_connecting(vni) } else { 0 };
        check.host_prefixes.keys().all(|subnet| {
            let parts = own.parts.iter().filter(|part| subnet.contains(*part));
            parts.map(|part| capacity(*part).saturating_sub(self.count_addresses(vni, *part))).sum::<u128>() > reserved
        })
    }

    /// The other host that has an address: its agent's address, its name, and the container.
    fn holder(&self, check: &Check, address: IpAddr) -> Option<(SocketAddr, String, String)> {
        self.others().find_map(|host| {
            let mut endpoints = host.endpoints.get(&check.vni)?.values().map(|record| &record.endpoint);
            let endpoint = endpoints.find(|endpoint| endpoint.addresses.contains(&address))?;
            Some((host.address, host.record.name.clone(), endpoint.short_name().to_owned()))
        })
    }
}

/// The claim of a host on a part of a subnet.
///
/// A host of an older version claims nothing: it always has the part that its address selects. So has a host that has joined the
/// network before its upgrade, until its next container.
fn rank(host: &KnownHost, vni: Vni, subnet: IpNet, part: IpNet) -> Option<Rank> {
    let since = match host.claims.get(&vni).filter(|claim| !claim.parts.is_empty()) {
        Some(claim) => {
            let claims = claim.parts.iter().filter(|(other, _)| overlap(**other, part));
            claims.map(|(_, since)| since.unwrap_or(u64::MAX)).min()?
        }
        None => {
            let of_older_version = || host.id.is_none().then(|| host.address.ip());
            let address = host.tunnels.get(&vni).copied().or_else(of_older_version)?;
            (preferred_part(subnet, part.prefix_len(), address) == part).then_some(0)?
        }
    };
    Some((since, host.id.unwrap_or_default(), host.address))
}

fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// Number of addresses of a part that endpoints can have, with the gateway.
fn capacity(part: IpNet) -> u128 {
    let bits = u32::from(part.max_prefix_len() - part.prefix_len());
    1_u128.checked_shl(bits).unwrap_or(u128::MAX).saturating_sub(2)
}
