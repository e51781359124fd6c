//! Combines what all hosts have published: on which host each endpoint is, and which hosts contradict each other.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};

use model::Mac;

use super::definition::{
    difference, different_definition, find_other_vni, gradual_change, gradual_difference, most_frequent, same_vtep,
};
use super::records::{ChangedEndpoints, EndpointRecord, Endpoints, Member, NetworkRecord};
use super::{Problem, network_problem};
use crate::networks::{Definition, Endpoint, RemoteEndpoint, RemoteNetwork, Vni};

/// What all hosts together have published about a network.
#[derive(Default)]
pub(super) struct Merged {
    /// What the other hosts have.
    pub(super) remote: RemoteNetwork,
    /// The IP addresses of all endpoints. `None` if two endpoints have the same MAC or IP address.
    pub(super) addresses: Option<HashSet<IpAddr>>,
    /// The contradictions between the hosts.
    pub(super) problems: Vec<Problem>,
}

/// Combines the endpoints of all hosts in a network.
pub(super) fn merge(vni: Vni, this: &Member, others: &[&Member]) -> Merged {
    let mut remote = RemoteNetwork::default();
    let mut problems: Vec<Problem> = vec![];
    let Some(own) = this.networks.get(&vni) else { return Merged::default() };
    problems.extend(others.iter().filter_map(|host| find_other_vni(vni, &own.definition, host)));
    let mut owners = Owners::default();
    owners.add(this, vni);
    for (host, network) in select_members(vni, own, others, &mut problems) {
        remote.vteps.insert(network.vtep);
        remote.ingress.extend(network.ingress.map(|addresses| (network.vtep, addresses)));
        owners.add(host, vni);
    }
    for (host, mac, record) in &owners.endpoints {
        let addresses = owners.addresses_of(host, *mac, record);
        let has_mac = owners.macs[mac].1 == host.address;
        if !has_mac || addresses != record.endpoint.addresses {
            problems.push(owners.duplicate_address(vni, &own.definition.name, this, (host, *mac, record)));
        }
        if has_mac && host.address != this.address {
            let Endpoint { names, ports, .. } = record.endpoint.clone();
            remote.endpoints.insert(*mac, RemoteEndpoint { vtep: host.networks[&vni].vtep, addresses, names, ports });
        }
    }
    let count: usize = owners.endpoints.iter().map(|(_, _, record)| record.endpoint.addresses.len()).sum();
    let is_unique = owners.macs.len() == owners.endpoints.len() && owners.addresses.len() == count;
    Merged { remote, addresses: is_unique.then(|| owners.addresses.into_keys().collect()), problems }
}

/// Adds the changed endpoints of another host to those of all hosts. Returns the earlier values of those that have changed.
///
/// `local` are the endpoints of this host, and `addresses` the IP addresses of all endpoints. Returns `None` if all hosts must be
/// compared, because the host is not in `remote`, or two endpoints have the same address.
pub(super) fn merge_changes(
    vni: Vni,
    host: &Member,
    changed: &ChangedEndpoints,
    local: &BTreeMap<Mac, Endpoint>,
    remote: &mut RemoteNetwork,
    addresses: &mut HashSet<IpAddr>,
) -> Option<BTreeMap<Mac, Option<RemoteEndpoint>>> {
    let vtep = host.networks.get(&vni)?.vtep;
    let endpoints = host.endpoints.get(&vni).filter(|_| remote.vteps.contains(&vtep))?;
    let is_taken = |(mac, old): (&Mac, &Option<_>)| {
        local.contains_key(mac) || (old.is_none() && remote.endpoints.contains_key(mac))
    };
    if changed.iter().any(is_taken) || !replace_addresses(changed, endpoints, addresses) {
        return None;
    }
    let mut earlier = BTreeMap::new();
    for mac in changed.keys() {
        let new = endpoints.get(mac).map(|record| {
            let Endpoint { addresses, names, ports } = record.endpoint.clone();
            RemoteEndpoint { vtep, addresses, names, ports }
        });
        let old = match new {
            Some(endpoint) => remote.endpoints.insert(*mac, endpoint),
            None => remote.endpoints.remove(mac),
        };
        earlier.insert(*mac, old);
    }
    Some(earlier)
}

/// Replaces the addresses of changed endpoints by their new ones. Returns whether no other endpoint has one of them.
pub(super) fn replace_addresses(changed: &ChangedEndpoints, new: &Endpoints, addresses: &mut HashSet<IpAddr>) -> bool {
    for address in changed.values().flatten().flat_map(|record| &record.endpoint.addresses) {
        addresses.remove(address);
    }
    let mut added = changed.keys().filter_map(|mac| new.get(mac)).flat_map(|record| &record.endpoint.addresses);
    added.all(|address| addresses.insert(*address))
}

/// Selects the other hosts with which this host exchanges endpoints: those with the definition that most hosts have. There are
/// none if this host has another definition. `own` is the network on this host.
fn select_members<'a>(
    vni: Vni,
    own: &NetworkRecord,
    others: &[&'a Member],
    problems: &mut Vec<Problem>,
) -> Vec<(&'a Member, &'a NetworkRecord)> {
    let name = &own.definition.name;
    let mut members: Vec<(&Member, &NetworkRecord)> =
        others.iter().filter_map(|host| Some((*host, host.networks.get(&vni)?))).collect();
    for (host, network) in &members {
        if let Some(found) = difference(&own.definition, &network.definition) {
            problems.push(different_definition(vni, name, &host.record.name, &found));
        } else if let Some(found) = gradual_difference(&own.definition, &network.definition) {
            problems.push(gradual_change(vni, name, &host.record.name, &found));
        }
    }
    let definitions: Vec<&Definition> =
        members.iter().map(|(_, network)| &network.definition).chain([&own.definition]).collect();
    let agreed = most_frequent(&definitions).unwrap_or(&own.definition);
    if difference(&own.definition, agreed).is_some() {
        return vec![];
    }
    members.retain(|(_, network)| difference(&network.definition, agreed).is_none());
    members.retain(|(host, network)| {
        let is_duplicate = network.vtep == own.vtep;
        problems.extend(is_duplicate.then(|| same_vtep(vni, name, host, own.vtep)));
        !is_duplicate
    });
    members
}

/// Decides which host has an address that two hosts have published: the highest claim wins. It is the number in
/// [`EndpointRecord::claim`], then the address of the host.
type Claim = (u64, SocketAddr);

/// An endpoint, with its host and its MAC address.
type Published<'a> = (&'a Member, Mac, &'a EndpointRecord);

/// Finds the host of each MAC and IP address.
#[derive(Default)]
struct Owners<'a> {
    endpoints: Vec<Published<'a>>,
    macs: HashMap<Mac, Claim>,
    addresses: HashMap<IpAddr, (Claim, Mac)>,
}

impl<'a> Owners<'a> {
    fn add(&mut self, host: &'a Member, vni: Vni) {
        for (&mac, record) in host.endpoints.get(&vni).into_iter().flatten() {
            let claim = (record.claim, host.address);
            keep_highest(&mut self.macs, mac, claim);
            for &address in &record.endpoint.addresses {
                keep_highest(&mut self.addresses, address, (claim, mac));
            }
            self.endpoints.push((host, mac, record));
        }
    }

    /// The IP addresses of an endpoint, without those that a newer endpoint has.
    fn addresses_of(&self, host: &Member, mac: Mac, record: &EndpointRecord) -> BTreeSet<IpAddr> {
        let addresses = record.endpoint.addresses.iter().copied();
        addresses.filter(|address| self.has_address(host, mac, *address)).collect()
    }

    fn has_address(&self, host: &Member, mac: Mac, address: IpAddr) -> bool {
        let ((_, owner), owner_mac) = self.addresses[&address];
        owner == host.address && owner_mac == mac
    }

    /// The problem that an endpoint has an address that a newer endpoint has, too.
    fn duplicate_address(&self, vni: Vni, network: &str, this: &Member, older: Published<'_>) -> Problem {
        let (host, mac, record) = older;
        let lost = record.endpoint.addresses.iter().find(|address| !self.has_address(host, mac, **address));
        let (address, ((_, owner), owner_mac)) = match lost {
            Some(address) => (address.to_string(), self.addresses[address]),
            None => (mac.to_string(), (self.macs[&mac], mac)),
        };
        let is_newer = |(host, mac, _): &&Published<'_>| (host.address, *mac) == (owner, owner_mac);
        let (newer_host, _, newer) = *self.endpoints.iter().find(is_newer).unwrap_or(&older);
        let place =
            |host: &Member| if host.address == this.address { "this host" } else { &host.record.name }.to_owned();
        let id = record.endpoint.names.first().map_or("the gateway", |id| id.get(..12).unwrap_or(id));
        let (here, there) = (place(host), place(newer_host));
        let what = format!(
            "{address} of {id} on {here} now belongs to an endpoint on {there} ({})",
            newer.endpoint.short_name()
        );
        let has_lost_part = |host: &&Member| {
            let mut parts = host.claims.get(&vni).into_iter().flat_map(|claim| claim.parts.keys());
            host.claims.contains_key(&vni) && lost.is_some_and(|address| !parts.any(|part| part.contains(address)))
        };
        let are_gateways = record.endpoint.names.is_empty() && newer.endpoint.names.is_empty();
        let advice = match [host, newer_host].into_iter().find(has_lost_part).filter(|_| are_gateways) {
            Some(later) => format!(
                "both hosts took the same part of the subnet while they did not hear each other. On {}, stop all containers of the \
                 network, and start them again. If it has `ingress`, remove and create it in between",
                place(later)
            ),
            None => format!(
                "if the container has moved, delete it on {here}; otherwise give one of the two another address"
            ),
        };
        let other = if host.address == this.address { newer_host } else { host };
        network_problem(vni, network, &other.record.name, &what, advice)
    }
}

fn keep_highest<K: Eq + Hash, V: Ord + Copy>(map: &mut HashMap<K, V>, key: K, value: V) {
    let highest = map.entry(key).or_insert(value);
    *highest = value.max(*highest);
}

/// Numbers the endpoints of this host, see [`EndpointRecord::claim`].
///
/// A new endpoint gets a higher number than all endpoints on other hosts with one of its addresses. An endpoint that this host
/// had before, even before a restart of the agent, keeps its number.
pub(super) fn number_endpoints(
    local: &BTreeMap<Mac, Endpoint>,
    known: &[&Endpoints],
    others: &[&Endpoints],
) -> Endpoints {
    let highest = |mac: &Mac, endpoint: &Endpoint| {
        let conflicts = |(other, record): &(&Mac, &EndpointRecord)| {
            *other == mac || !record.endpoint.addresses.is_disjoint(&endpoint.addresses)
        };
        others.iter().copied().flatten().filter(conflicts).map(|(_, record)| record.claim).max().unwrap_or(0)
    };
    let number = |mac: &Mac, endpoint: &Endpoint| {
        let before = known.iter().filter_map(|endpoints| endpoints.get(mac));
        let same = before.filter(|record| record.endpoint.addresses == endpoint.addresses).map(|record| record.claim);
        same.max().unwrap_or_else(|| highest(mac, endpoint) + 1)
    };
    let record = |mac, endpoint: &Endpoint| EndpointRecord { claim: number(mac, endpoint), endpoint: endpoint.clone() };
    local.iter().map(|(mac, endpoint)| (*mac, record(mac, endpoint))).collect()
}
