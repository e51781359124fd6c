//! Works out on which host each endpoint of an overlay is, and reports conflicts between hosts.
//!
//! Each host (`Member`) advertises its endpoints and network settings by gossip. Two hosts can advertise the same MAC
//! or IP address, for example after a container has moved. The address then belongs to the newest endpoint, which is
//! the one with the highest sequence number. [`number_endpoints`] assigns these numbers.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;

use model::Mac;

use super::announcements::{EndpointAnnouncement, Endpoints, Member, NetworkAnnouncement};
use super::decision::difference_problem;
use super::problems::duplicate_vtep_problem;
use crate::networks::{EndpointDetails, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use crate::problem::{Problem, network_problem};

/// This host's view of one overlay, combined from the endpoints and settings that each host advertises.
pub(super) struct Merged {
    pub(super) remote: RemoteNetwork,
    /// The IP addresses of all containers and gateways in the overlay. `None` if two of them have the same MAC or IP
    /// address.
    pub(super) addresses: Option<HashSet<IpAddr>>,
    pub(super) problems: Vec<Problem>,
}

/// Combines all hosts' endpoints in the overlay with this VNI. `this_host` is the host on which the agent runs, and
/// `local` is what that host advertises about the overlay.
pub(super) fn merge(vni: Vni, local: &NetworkAnnouncement, this_host: &Member, other_hosts: &[&Member]) -> Merged {
    let name = &local.definition.name;
    let mut problems = Vec::new();
    let mut remote = RemoteNetwork::default();
    let mut holders = AddressHolders::default();

    holders.add(this_host, vni);
    let own_settings = this_host.definition_of(name).map(|settings| settings.network).unwrap_or_default();
    for host in other_hosts.iter().filter(|host| !host.is_outdated()) {
        let Some(network) = host.networks.get(&vni) else { continue };
        let Some(settings) = host.definition_of(&network.definition.name) else { continue };
        // Leave a host out of the overlay if its settings conflict with the local ones, or if it has the same tunnel
        // address as this host. No packets are sent to a host that is left out, and the firewall drops its packets.
        if let Some(difference) = own_settings.conflict(&settings.network) {
            // If both hosts call the network by the same name, the module `decision` reports their conflicting
            // settings. So report only the other case here: two networks with different names use the same VNI.
            if settings.network.name != *name {
                problems.push(difference_problem(&own_settings, &difference, settings.host, "one of the two hosts"));
            }
            continue;
        }
        if network.vtep == local.vtep {
            problems.push(duplicate_vtep_problem(vni, name, settings.host, local.vtep));
            continue;
        }
        remote.vteps.insert(network.vtep);
        remote.ingress.extend(network.ingress.map(|addresses| (network.vtep, addresses)));
        holders.add(host, vni);
    }

    // Resolve duplicates in favour of the newest endpoint. An older endpoint with the same IP address loses only that
    // address. An older endpoint with the same MAC address is omitted entirely.
    for advertised @ AdvertisedEndpoint { host, mac, announcement } in &holders.endpoints {
        let addresses = announcement.endpoint.addresses.iter().copied();
        let addresses: BTreeSet<IpAddr> =
            addresses.filter(|address| holders.addresses[address].is(advertised)).collect();
        let has_mac = holders.macs[mac].is(advertised);
        if !has_mac || addresses != announcement.endpoint.addresses {
            problems.push(holders.duplicate_address_problem(vni, name, this_host, advertised));
        }
        if has_mac && host.address != this_host.address {
            let endpoint = EndpointDetails { addresses, ..announcement.endpoint.clone() };
            remote.endpoints.insert(*mac, RemoteEndpoint { vtep: host.networks[&vni].vtep, endpoint });
        }
    }

    // `holders.macs` and `holders.addresses` have one entry per distinct address, so a duplicate leaves them with fewer
    // entries than the number of advertised addresses.
    let count: usize =
        holders.endpoints.iter().map(|advertised| advertised.announcement.endpoint.addresses.len()).sum();
    let is_unique = holders.macs.len() == holders.endpoints.len() && holders.addresses.len() == count;
    Merged { remote, addresses: is_unique.then(|| holders.addresses.into_keys().collect()), problems }
}

/// An endpoint, with the host that advertises it.
#[derive(Clone, Copy)]
struct AdvertisedEndpoint<'a> {
    host: &'a Member,
    mac: Mac,
    announcement: &'a EndpointAnnouncement,
}

impl AdvertisedEndpoint<'_> {
    fn is(&self, endpoint: &Self) -> bool {
        std::ptr::eq(self.announcement, endpoint.announcement)
    }

    /// Unless a newer endpoint has `address`, stores this endpoint as the holder.
    fn insert_if_newest<K: Eq + Hash>(self, holders: &mut HashMap<K, Self>, address: K) {
        // If the sequence numbers are equal, the host's address and then the MAC address break the tie.
        let rank = |endpoint: &Self| (endpoint.announcement.sequence, endpoint.host.address, endpoint.mac);
        let holder = holders.entry(address).or_insert(self);
        if rank(&self) > rank(holder) {
            *holder = self;
        }
    }
}

/// Maps each MAC and IP address to its holder: the newest of the endpoints that advertise the address.
#[derive(Default)]
struct AddressHolders<'a> {
    endpoints: Vec<AdvertisedEndpoint<'a>>,
    macs: HashMap<Mac, AdvertisedEndpoint<'a>>,
    addresses: HashMap<IpAddr, AdvertisedEndpoint<'a>>,
}

impl<'a> AddressHolders<'a> {
    fn add(&mut self, host: &'a Member, vni: Vni) {
        for (&mac, announcement) in host.endpoints.get(&vni).into_iter().flatten() {
            let advertised = AdvertisedEndpoint { host, mac, announcement };
            advertised.insert_if_newest(&mut self.macs, mac);
            for address in &announcement.endpoint.addresses {
                advertised.insert_if_newest(&mut self.addresses, *address);
            }
            self.endpoints.push(advertised);
        }
    }

    /// Describes an address conflict for the user: the endpoint `loser` has the same MAC or IP address as a newer
    /// endpoint.
    fn duplicate_address_problem(
        &self,
        vni: Vni,
        network: &str,
        this_host: &Member,
        loser: &AdvertisedEndpoint<'a>,
    ) -> Problem {
        let endpoint = &loser.announcement.endpoint;
        let lost_ip = endpoint.addresses.iter().find(|address| !self.addresses[address].is(loser));
        let (address, winner) = match lost_ip {
            Some(ip) => (ip.to_string(), self.addresses[ip]),
            None => (loser.mac.to_string(), self.macs[&loser.mac]),
        };

        let id = endpoint.names.first().map_or("the gateway", |id| id.get(..12).unwrap_or(id));
        let loser_host = host_label(loser.host, this_host);
        let winner_host = host_label(winner.host, this_host);
        let winner_name = winner.announcement.endpoint.short_name();
        let what = format!(
            "address conflict: {id} on {loser_host} has lost its address {address} to {winner_name} on {winner_host}"
        );

        // Two gateways can have the same address after a network partition. While the hosts could not reach each other,
        // both may have reserved the same host subnet. Afterwards, one of them loses the reservation, but keeps using
        // its gateway address.
        //
        // Find that host: none of the subnets that it has reserved (`claims`) contains the disputed address.
        let host_without_subnet = [loser.host, winner.host].into_iter().find(|host| {
            let claim = host.claims.get(&vni).zip(lost_ip);
            claim.is_some_and(|(claim, ip)| !claim.subnets.keys().any(|subnet| subnet.contains(ip)))
        });
        let advice = match host_without_subnet {
            Some(host) if endpoint.is_gateway() && winner.announcement.endpoint.is_gateway() => format!(
                "both hosts took the same part of the network as their host subnet (the address range for a host's \
                 containers) while they could not reach each other. On {}, stop all containers of the network, and \
                 start them again. If the network has `ingress`, also recreate the network while they are stopped",
                host_label(host, this_host)
            ),
            _ => format!(
                "if the container has moved, delete it on {loser_host}; otherwise give one of the two a different \
                 address"
            ),
        };

        let other_host = if loser.host.address == this_host.address { winner.host } else { loser.host };
        network_problem(vni, network, &other_host.announcement.name, &what, advice)
    }
}

fn host_label<'a>(host: &'a Member, this_host: &Member) -> &'a str {
    if host.address == this_host.address { "this host" } else { &host.announcement.name }
}

/// Assigns a sequence number ([`EndpointAnnouncement::sequence`]) to each local endpoint.
///
/// `previous` holds the endpoints that this host has already advertised. They keep their numbers, even across a restart
/// of the agent.
///
/// `remote` holds the other hosts' endpoints. If a new local endpoint shares a MAC or IP address with some of them, it
/// gets a higher number than they have.
pub(super) fn number_endpoints(local: &LocalNetwork, previous: &[&Endpoints], remote: &[&Endpoints]) -> Endpoints {
    let mut numbered = Endpoints::new();
    for (mac, endpoint) in &local.endpoints {
        let same = previous.iter().filter_map(|endpoints| endpoints.get(mac));
        let same = same.filter(|announcement| announcement.endpoint.addresses == endpoint.addresses);
        let sequence = same.map(|announcement| announcement.sequence).max().unwrap_or_else(|| {
            let conflicts = remote.iter().copied().flatten().filter(|(remote_mac, announcement)| {
                *remote_mac == mac || !announcement.endpoint.addresses.is_disjoint(&endpoint.addresses)
            });
            conflicts.map(|(_, announcement)| announcement.sequence).max().unwrap_or(0) + 1
        });
        numbered.insert(*mac, EndpointAnnouncement { sequence, endpoint: endpoint.clone() });
    }
    numbered
}
