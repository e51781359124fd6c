//! Builds the agent's status report: the cluster's hosts, this host's overlays with their containers, and the current
//! problems.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use agent_protocol::status::{Encryption, EndpointStatus, Host, Network, Status};
use itertools::Itertools;
use model::{FIREWALL_LAYOUT, Mac};

use crate::clock::unix_time;
use crate::cluster::{Member, Members};
use crate::host::is_wireguard_address;
use crate::networks::{self, LocalNetworks};
use crate::problem::Problem;

/// Returns the status of an agent that knows no hosts and no networks.
pub(crate) fn without_cluster(problems: Vec<Problem>) -> Status {
    let version = Some(env!("CARGO_PKG_VERSION").to_owned());
    Status { version, firewall_layout: FIREWALL_LAYOUT, problems, ..Status::default() }
}

/// Builds the agent's status report. `own_name` is this host's name, and `local` has this host's overlays.
///
/// The round-trip times to the other hosts are left empty. [`add_round_trips`] fills them in.
pub(crate) fn collect(members: &Members, own_name: &str, local: &LocalNetworks, problems: Vec<Problem>) -> Status {
    let mut hosts = list_hosts(members, local);
    distinguish_names(&mut hosts, own_name);

    let mut networks = Vec::new();
    for (&vni, network) in local {
        let mut endpoints: Vec<EndpointStatus> =
            network.endpoints.iter().map(|endpoint| endpoint_status(own_name, endpoint)).collect();
        // `list_hosts` puts `members.others()` first and keeps their order, so `zip` pairs each member with its entry.
        for (member, host) in members.others().zip(&hosts) {
            endpoints.extend(member.endpoints_in(vni).map(|endpoint| endpoint_status(&host.name, endpoint)));
        }
        let definition = network.definition.clone();
        networks.push(Network { vni, definition, endpoints, services: Vec::new(), free_addresses: None });
    }

    let statistics = members.socket.statistics().clone();
    Status {
        name: Some(own_name.to_owned()),
        address: Some(members.own_address()),
        subnets: members.this.subnets(),
        key: members.this.announcement.key.clone(),
        is_removed: members.is_removed(),
        hosts,
        networks,
        sent_bytes: statistics.sent,
        received_bytes: statistics.received,
        refused_datagrams: statistics.rejected.iter().map(|(reason, count)| (format!("{reason:?}"), *count)).collect(),
        ..without_cluster(problems)
    }
}

fn endpoint_status(host: &str, (mac, endpoint): (&Mac, &networks::EndpointDetails)) -> EndpointStatus {
    EndpointStatus { host: host.to_owned(), mac: mac.to_string(), endpoint: endpoint.clone() }
}

/// Returns the status of the other hosts. Hosts that are down come last.
fn list_hosts(members: &Members, local: &LocalNetworks) -> Vec<Host> {
    let up = members.others().map(|member| Host {
        name: member.announcement.name.clone(),
        address: member.address,
        alive: !members.is_unreachable(member.address),
        down: false,
        version: Some(member.announcement.version.clone()),
        key: member.announcement.key.clone(),
        silence_seconds: members.heartbeat_age(member).as_secs_f64(),
        round_trip_seconds: None,
        encryption: encryption(member, local),
        tunnel_addresses: member.vteps(),
        idle_networks: member.idle_networks(),
        subnets: member.subnets(),
        ports: Vec::new(),
        unacknowledged: false,
    });
    let down = members.hosts_down().map(|host| Host {
        name: host.name.clone(),
        address: host.address,
        alive: false,
        down: true,
        version: Some(host.version.clone()),
        key: None,
        silence_seconds: unix_time().saturating_sub(host.last_heartbeat) as f64,
        round_trip_seconds: None,
        encryption: None,
        tunnel_addresses: host.vteps.clone(),
        idle_networks: host.idle.clone(),
        subnets: host.subnets(),
        ports: Vec::new(),
        unacknowledged: false,
    });
    up.chain(down).collect()
}

/// Returns whether all, some or none of the networks shared with `host` are encrypted. `None` if no network is shared.
fn encryption(host: &Member, local: &LocalNetworks) -> Option<Encryption> {
    let shared_networks = host.networks.iter().filter(|(vni, _)| local.contains_key(vni));
    // A network is encrypted if its tunnel address is a WireGuard address.
    let per_network = shared_networks
        .map(|(_, network)| if is_wireguard_address(network.vtep) { Encryption::All } else { Encryption::Nothing });
    per_network.reduce(|so_far, next| if so_far == next { next } else { Encryption::Some })
}

/// Appends the IP address to each host name that is not unique.
fn distinguish_names(hosts: &mut [Host], own_name: &str) {
    let counts = hosts.iter().counts_by(|host| host.name.clone());
    for host in hosts {
        if counts[&host.name] > 1 || host.name == own_name {
            host.name = format!("{} ({})", host.name, host.address.ip());
        }
    }
}

/// Fills in the round-trip time to each host whose heartbeats arrive (`alive`).
///
/// `round_trips` has the measured time for each tunnel address. A host can have several tunnel addresses, and gets the
/// shortest of their times.
pub(crate) fn add_round_trips(hosts: &mut [Host], round_trips: &BTreeMap<IpAddr, Duration>) {
    for host in hosts.iter_mut().filter(|host| host.alive) {
        let times = host.tunnel_addresses.values().filter_map(|vtep| round_trips.get(vtep));
        host.round_trip_seconds = times.min().map(Duration::as_secs_f64);
    }
}
