//! Explains a probe that is lost because a container network's subnet overlaps with a LAN or a VPN.
//!
//! Either the network wins, and takes the packets for another machine, or the other route wins, and takes the packets
//! for a container.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::{Family, Link, LinkKind, Route};
use networks::store::subnets::MIN_ROUTE_PREFIX;
use packet_trace::{Cause, CauseKind, Fault, Source};

use super::Failure;
use crate::trace::inventory::host::HostFacts;
use crate::trace::inventory::{Engine, Inventory, KnownNetwork};
use crate::trace::remedy;

/// A container network whose subnet contains an address that none of its containers has.
pub(crate) struct CoveringNetwork<'a> {
    network: &'a KnownNetwork,
    subnet: IpNet,
    /// Whether the network's bridge has a port that belongs to no known container.
    has_unknown_port: bool,
    /// The host's route through another link that contains the address, unless that is only the default route.
    pub(crate) hidden_route: Option<Route>,
}

/// Finds the network whose subnet contains `address`, although no container has that address.
pub(crate) fn find_covering_network(inventory: &Inventory, address: IpAddr) -> Option<CoveringNetwork<'_>> {
    let host = &inventory.host;
    if !inventory.is_complete || inventory.with_address(address).is_some() || host.has_address(address) {
        return None;
    }
    let default_route = host.default_route(Family::of(address));
    let attached = inventory.netns_owners().flat_map(|container| container.networks());
    for network in attached.chain(inventory.networks.iter().map(|network| &**network)) {
        let (Some(subnet), true) = (network.subnet_with(address), network.is_private_to_host()) else { continue };
        let Some(bridge) = find_bridge(host, subnet) else { continue };
        let is_uplink = default_route.is_some_and(|route| route.links.contains(&bridge.index));
        // A neighbour entry can be left from a container that has ended, unless the bridge has a port of unknown owner.
        let port_count = host.links.values().filter(|link| link.master == bridge.index).count();
        let has_unknown_port =
            port_count > inventory.netns_owners().filter(|container| container.is_in(network)).count();
        if is_uplink || has_unknown_port && host.neighbours.contains(&(bridge.index, address)) {
            continue;
        }

        let mut routes = host.main_routes.clone();
        routes.retain(|route| route.dst.contains(&address) && route.dst.prefix_len() >= MIN_ROUTE_PREFIX);
        routes.retain(|route| route.link != bridge.index && route.link != 0);
        let hidden_route = routes.into_iter().max_by_key(|route| route.dst.prefix_len());
        return Some(CoveringNetwork { network, subnet, has_unknown_port, hidden_route });
    }
    None
}

/// Returns the bridge on which the host has an address of exactly this subnet.
fn find_bridge(host: &HostFacts, subnet: IpNet) -> Option<&Link> {
    let addresses = host.addresses.iter().filter(|(_, address)| address.trunc() == subnet.trunc());
    addresses.filter_map(|(index, _)| host.links.get(index)).find(|link| matches!(link.kind, LinkKind::Bridge { .. }))
}

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, cause, .. } = *failure;
    if cause.fault.is_none() && !matches!(cause.kind, CauseKind::Untraced | CauseKind::Unknown) {
        return None;
    }
    let machine = failure.machine();
    if let Some(covering) = find_covering_network(connection.inventory, machine)
        && takes_packets(failure, &covering, machine)
    {
        let kind = if cause.kind == CauseKind::Unknown { CauseKind::Neighbour } else { cause.kind };
        return Some(Cause { kind, ..explain_covered_machine(failure, &covering, machine) });
    }
    explain_diverted_container(failure)
}

/// Whether the covering network gets the packets that are for `machine`: from the host, or from its own container.
fn takes_packets(failure: &Failure<'_>, covering: &CoveringNetwork<'_>, machine: IpAddr) -> bool {
    let host = &failure.connection.inventory.host;
    let container = failure.connection.isolated_client().or(failure.server());
    let route = failure.facts.route_to_machine.as_ref();
    let is_routed_to_bridge =
        find_bridge(host, covering.subnet).zip(route).is_some_and(|(bridge, route)| route.links == [bridge.index]);
    let is_member = container.is_some_and(|container| container.is_in(covering.network));
    match failure.cause.fault {
        Some(Fault::NoNeighbour(address)) => (is_member || is_routed_to_bridge) && address == machine,
        // The bridge of a network without containers has no carrier.
        Some(Fault::NoCarrier) => is_routed_to_bridge && !is_member,
        Some(Fault::ReversePath) => is_routed_to_bridge,
        Some(_) => false,
        // The packet has vanished in the bridge. That happens with an old neighbour entry, and with `br_netfilter` if
        // NAT sends a reply back into its bridge.
        None => (is_member || is_routed_to_bridge) && !covering.has_unknown_port && !is_before_bridge(failure),
    }
}

/// Whether the probe of another machine was lost on its way to the server, so that the machine's address is innocent.
fn is_before_bridge(failure: &Failure<'_>) -> bool {
    matches!(failure.connection.source, Source::Elsewhere { .. }) && !failure.cause.is_for_reply
}

pub(super) const UNPROVEN_OVERLAP: &str =
    "for a container, use its name; if another machine has the address, the network needs another subnet";

fn explain_covered_machine(failure: &Failure<'_>, covering: &CoveringNetwork<'_>, machine: IpAddr) -> Cause {
    let CoveringNetwork { network, subnet, hidden_route, .. } = covering;
    let subject = format!("the subnet {subnet} of the network {}", network.name);
    let text = if let Some(Route { dst, link, .. }) = hidden_route {
        let link = failure.connection.inventory.host.links.get(link).map_or("?", |link| &link.name);
        format!("{subject} overlaps with {dst} on {link}, and takes the packets for {machine}")
    } else if matches!(failure.connection.source, Source::Elsewhere { .. }) {
        format!("{subject} overlaps with the client's address {machine}")
    } else {
        let text = format!("{machine} is in {subject}, but no container has that address");
        return failure.restate(text).with_advice(UNPROVEN_OVERLAP);
    };
    failure.restate(text).with_advice(advise_other_subnet(failure, network, *subnet))
}

/// Explains that the host routes the packets for a container into another subnet.
fn explain_diverted_container(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, cause, .. } = *failure;
    let container = if cause.is_for_reply { connection.isolated_client() } else { failure.server() }?;
    // After NAT, the kernel discards a packet from 127.0.0.1 if its new route leads to another machine.
    let is_from_loopback =
        cause.kind == CauseKind::Untraced && failure.report.source.is_some_and(|source| source.is_loopback());
    if !is_from_loopback && cause.fault != Some(Fault::Diversion) {
        return None;
    }
    let host = &connection.inventory.host;
    for attachment in &container.attachments {
        for &address in attachment.addresses.iter().filter(|address| address.is_ipv6() == failure.destination.is_ipv6())
        {
            let Some(subnet) = attachment.network.subnet_with(address) else { continue };
            let Some(route) = host.routes.get(&address) else { continue };
            let is_bridge = find_bridge(host, subnet).is_some_and(|bridge| route.links == [bridge.index]);
            // Without a gateway address, the host would not reach the container in another subnet either.
            let has_gateway = host.addresses.iter().any(|(_, own)| subnet.contains(&own.addr()));
            if is_bridge || !has_gateway || route.dst.prefix_len() < MIN_ROUTE_PREFIX {
                continue;
            }
            let link = host.links.get(&route.links[0]).map_or("?", |link| &link.name);
            let text = format!(
                "the subnet {subnet} of the network {} overlaps with {} on {link}, which takes the packets for {}",
                attachment.network.name, route.dst, container.name
            );
            return Some(failure.restate(text).with_advice(advise_other_subnet(failure, &attachment.network, subnet)));
        }
    }
    None
}

/// Advises a subnet for a network that neither the host nor another network uses.
fn advise_other_subnet(failure: &Failure<'_>, network: &KnownNetwork, subnet: IpNet) -> String {
    let host = &failure.connection.inventory.host;
    let routed = host.main_routes.iter().map(|route| route.dst).filter(|dst| dst.prefix_len() >= MIN_ROUTE_PREFIX);
    let assigned = host.addresses.iter().map(|(_, address)| address.trunc());
    let of_networks = failure.connection.inventory.networks.iter().flat_map(|network| network.subnets.clone());
    let used = Vec::from_iter(routed.chain(assigned).chain(of_networks).chain([subnet]));
    let is_free = |candidate: &IpNet| !used.iter().any(|other| other.contains(candidate) || candidate.contains(other));
    // A VPN may claim a whole private range, so offer parts of all three.
    let starts = (200..=250).flat_map(|number| [[10, number, 0, 0], [192, 168, number, 0], [172, 31, number, 0]]);
    let mut candidates = starts.map(|start| IpNet::new_assert(Ipv4Addr::from(start).into(), 24));

    match candidates.find(is_free) {
        _ if subnet.addr().is_ipv6() => remedy::recreate_network(&network.name, "with another subnet"),
        // Docker's default network cannot be created again.
        Some(free) if network.engine == Engine::Docker && network.is_default() => {
            let gateway = free.hosts().next().unwrap_or(free.addr());
            format!("put \"bip\": \"{gateway}/24\" into /etc/docker/daemon.json, and restart Docker")
        }
        Some(free) => remedy::with_network_option(network, &format!("--subnet {free}")),
        None => remedy::recreate_network(&network.name, "with another subnet"),
    }
}
