//! Explains a connection to another host's container by that container's networks and state.

use std::net::IpAddr;

use model::Readiness;
use packet_trace::{Cause, CauseKind, Fault, Protocol, Source};
use system::message::{quote, short_list};

use super::ports::MAX_LISTED;
use super::{Failure, connect_to, describe_membership, isolation};
use crate::trace::connection::Connection;
use crate::trace::inventory::KnownContainer;
use crate::trace::remedy::Correctable;

/// Explains a probe to an address of an overlay that the client is not in.
pub(crate) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, cause, .. } = *failure;
    let inventory = connection.inventory;
    let address = destination.ip();
    let is_imitated = matches!(connection.source, Source::Elsewhere { .. });
    if failure.server().is_some() || connection.is_host_address(address) || is_imitated {
        return None;
    }
    let facts = &*inventory.cluster;
    let overlay = facts.overlay_with(address).filter(|overlay| overlay.uses_agent)?;
    let member = facts.hosts().find(|host| host.tunnel_addresses.contains_key(&overlay.vni));
    let host = facts.host_with(address).or(member)?;
    let is_separated = !facts.is_joined(overlay)
        || cause.kind == CauseKind::Option
        || cause.fault == Some(Fault::MissingRoute)
        || isolation::is_dropped_by_engine(failure, None);

    let network = &overlay.name;
    let server = facts.container_at(address);
    let subject = match server.map(|server| server.endpoint.short_name()) {
        Some(name) => format!("{address} is the address of {name} in the network {network} on the host {}", host.name),
        None => format!("{address} is in the network {network} of the host {}", host.name),
    };
    let Some(client) = connection.isolated_client() else {
        let cause = failure.restate(format!("{subject}, and this host has no container in that network"));
        let advice = format!("publish the port, and connect to {}", host.address.ip());
        return (!facts.is_joined(overlay)).then(|| Cause { kind: CauseKind::Routing, ..cause.with_advice(advice) });
    };
    if !is_separated || client.is_in_overlay(network) || client.has_unknown_networks() {
        return None;
    }

    let join = String::from(Correctable::OutsideOfNames(inventory, client, network));
    let mut neighbours = facts.containers();
    neighbours.retain(|other| other.host == host.name && client.is_in_overlay(other.network));
    let advice = match server {
        Some(server) => {
            match neighbours.iter().find(|other| other.endpoint.names.first() == server.endpoint.names.first()) {
                Some(same) => connect_to(same.endpoint.short_name(), destination.port()),
                None => join,
            }
        }
        None if neighbours.is_empty() => join,
        None => {
            let names = short_list(neighbours.iter().map(|other| other.endpoint.short_name()), MAX_LISTED);
            format!("if you mean {names}, connect to the name; otherwise: {join}")
        }
    };
    let text = format!("{subject}, and {}", describe_membership(client));
    let kind =
        if matches!(cause.kind, CauseKind::Unknown | CauseKind::Refused) { CauseKind::Routing } else { cause.kind };
    Some(Cause { kind, ..failure.restate(text).with_advice(advice) })
}

/// Explains that the container at `address` is paused, although its host's kernel has answered the probe.
pub(crate) fn explain_pause(connection: &Connection<'_>, address: IpAddr) -> Option<Cause> {
    let server = connection.inventory.cluster.container_at(address)?;
    if server.endpoint.readiness() != Readiness::Paused || connection.options.to.protocol == Protocol::Icmp {
        return None;
    }
    let name = server.endpoint.short_name();
    let advice = format!("unpause {} on {}", quote(name), server.host);
    Some(Cause::new(CauseKind::Server, format!("{name} is paused")).with_advice(advice))
}

/// Suggests where an unknown container could be. The result is empty, or begins with a semicolon.
pub(super) fn describe_unknown_places(connection: &Connection<'_>, client: &KnownContainer) -> String {
    let facts = &*connection.inventory.cluster;
    let mut text = String::new();
    let mut unknown = Vec::new();
    for overlay in &facts.overlays {
        let has_other_host = facts.has_other_host(overlay);
        if client.is_in_overlay(&overlay.name) && !overlay.uses_agent {
            text += &format!("; without overlay-agent, names in {} resolve only on their own host", overlay.name);
        } else if client.is_in_overlay(&overlay.name) && !has_other_host {
            text += &format!("; no other host is in the network {}", overlay.name);
        } else if has_other_host && !facts.is_joined(overlay) {
            unknown.push(&overlay.name);
        }
    }
    let spans_hosts =
        facts.overlays.iter().any(|overlay| client.is_in_overlay(&overlay.name) && facts.has_other_host(overlay));
    if spans_hosts || !unknown.is_empty() {
        text += "; if it is on another host, it is stopped there, or in another network";
    }
    if !unknown.is_empty() {
        text += &format!(", such as {}", short_list(unknown, MAX_LISTED));
    }
    text
}
