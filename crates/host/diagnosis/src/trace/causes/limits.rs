//! Explains a lost probe by a [`Limit`] of its network's driver.

use model::{Limit, Link, is_endpoint_group};
use packet_trace::{Cause, CauseKind, Fault, Source};

use super::Failure;
use crate::trace::inventory::{Engine, KnownContainer, KnownNetwork};
use crate::trace::remedy;

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    [explain_own_host, explain_uplink, explain_hairpin, explain_rootless].iter().find_map(|explain| explain(failure))
}

/// Restates the cause as `limit`, if the network's driver has that limit.
fn restate(failure: &Failure<'_>, limit: Limit, KnownNetwork { name, driver, .. }: &KnownNetwork) -> Option<Cause> {
    limit.applies_to(driver).then(|| failure.restate(limit.describe(driver, name)))
}

/// Returns the client's network on the probe's way, and the host's end of the client's veth pair.
fn find_client_port<'a>(failure: &Failure<'a>) -> Option<(&'a KnownContainer, &'a KnownNetwork, &'a Link)> {
    let client = failure.connection.isolated_client()?;
    let source = failure.report.source?;
    let port = failure.connection.inventory.host.links.get(client.netns_facts().parents.get(&source)?)?;
    Some((client, &client.attachment_with(source)?.network, port))
}

fn explain_own_host(failure: &Failure<'_>) -> Option<Cause> {
    let Some(Fault::NoNeighbour(_) | Fault::Diversion) = failure.cause.fault else { return None };
    let Failure { connection, destination, .. } = *failure;
    let host = &connection.inventory.host;
    let client = connection.isolated_client();
    let (container, address) = match connection.inventory.with_address(destination.ip()) {
        _ if matches!(connection.source, Source::Elsewhere { .. }) => return None,
        // The packets of a container in another network pass the host, too.
        Some(server) if client.is_none_or(|client| !client.shares_network_with(server)) => (server, destination.ip()),
        None if connection.is_host_address(destination.ip()) => (client?, failure.report.source?),
        _ => return None,
    };
    let network = &container.attachment_with(address)?.network;

    // The container's interface names its parent by the index that the parent has on the host.
    let parent = host.links.get(container.netns_facts().parents.get(&address)?)?;
    if host.routes.get(&address)?.links != [parent.index] {
        return None;
    }
    let options = "-o hostAccess -o hostAddress=UNUSED_ADDRESS";
    Some(restate(failure, Limit::OwnHost, network)?.with_advice(match (network.driver.as_str(), container.engine) {
        ("macvlan", Engine::Cnm) => remedy::with_network_option(network, options),
        ("macvlan", Engine::Podman) => remedy::with_network_option(network, &format!("-d cnm-macvlan {options}")),
        _ => format!("start {} in a bridge network, too, and connect through that one", container.owner_name()),
    }))
}

fn explain_uplink(failure: &Failure<'_>) -> Option<Cause> {
    let Some(Fault::NoNeighbour(address)) = failure.cause.fault else { return None };
    let inventory = failure.connection.inventory;
    let (_, network, port) = find_client_port(failure)?;
    let is_elsewhere = inventory.with_address(address).is_none() && !inventory.host.has_address(address);
    let mut ports = inventory.host.links.values().filter(|link| link.master == port.master);
    if !is_elsewhere || network.is_private_to_host() || !ports.all(|link| is_endpoint_group(link.group)) {
        return None;
    }
    let advice = format!("if {address} is on another machine, use a macvlan network or an overlay");
    Some(restate(failure, Limit::NoUplink, network)?.with_advice(advice))
}

fn explain_hairpin(failure: &Failure<'_>) -> Option<Cause> {
    let (client, network, port) = find_client_port(failure)?;
    let own = failure.report.redirection.filter(|target| client.addresses.contains(&target.ip()))?;
    if failure.cause.kind != CauseKind::Untraced || port.port?.hairpin {
        return None;
    }
    let advice = format!("connect to {own}, or give the network's plugin the key \"hairpinMode\": true");
    Some(Cause { kind: CauseKind::Option, ..restate(failure, Limit::NoHairpin, network)?.with_advice(advice) })
}

/// pasta copies the host's address into podman's network namespace, so that namespace keeps the packets.
fn explain_rootless(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, cause, .. } = *failure;
    let (_, network, _) = find_client_port(failure)?;
    let is_gateway = connection.inventory.networks.iter().any(|other| other.subnet_with(destination.ip()).is_some());
    let is_copy = connection.inventory.host.is_rootless && connection.is_host_address(destination.ip()) && !is_gateway;
    if !is_copy || cause.kind != CauseKind::Server || failure.server().is_some() {
        return None;
    }
    let advice = format!("connect to host.containers.internal:{}", destination.port());
    Some(restate(failure, Limit::RootlessHostAddress, network)?.with_advice(advice))
}
