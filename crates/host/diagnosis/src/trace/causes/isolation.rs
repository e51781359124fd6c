//! Explains a probe that the networks stop on purpose: the two ends are in different networks, or a network is
//! internal, has `icc=false`, or lacks the address family.

use std::net::SocketAddr;

use packet_trace::{Cause, CauseKind, Fault, Source};

use super::{Failure, connect_to, describe_networks, describe_separation, ports};
use crate::trace::inventory::{Engine, KnownContainer, KnownNetwork, PublishedPort};
use crate::trace::remedy::{self, Correctable};

/// The programs whose firewall rules separate container networks.
const ENGINE_FIREWALLS: [&str; 3] = ["cnm", "Docker", "netavark"];

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, cause, .. } = *failure;
    if let Some(cause) = explain_internal_publisher(failure) {
        return Some(cause);
    }
    let client = connection.isolated_client();
    let server = connection.inventory.with_address(destination.ip());
    let network = server.and_then(|server| Some(&*server.attachment_with(destination.ip())?.network));

    let client_lacks_route = failure.report.source.is_none() && cause.fault == Some(Fault::MissingRoute);
    if client_lacks_route
        && let Some(client) = client
        && !client.addresses.is_empty()
    {
        return explain_missing_family(failure, client);
    }
    // Without this drop, the networks would still stop the probe.
    let is_closed =
        |network: &KnownNetwork| network.is_internal || network.engine == Engine::Docker && client.is_some();
    let is_client_internal = client.is_some_and(|client| client.internal_network().is_some());
    let is_closed_anyway = is_dropped_in_forwarding(cause) && (is_client_internal || network.is_some_and(is_closed));
    let is_isolated = client_lacks_route || is_closed_anyway || cause.kind == CauseKind::Option;
    if !is_isolated && !is_dropped_by_engine(failure, network) {
        return None;
    }
    match (client, server.zip(network)) {
        (Some(client), Some((server, network))) => explain_containers(failure, client, server, network),
        (Some(client), None) => explain_way_out(failure, client).or_else(|| explain_published_port(failure, client)),
        (None, Some((server, network))) => explain_direct_access(failure, server, network),
        (None, None) => None,
    }
}

/// Whether the host has refused to forward the probe, by a sysctl or a firewall rule.
fn is_dropped_in_forwarding(cause: &Cause) -> bool {
    !cause.is_for_reply && (cause.fault == Some(Fault::NoForwarding) || cause.is_in_forward_hook)
}

/// Explains why a published port that leads into an internal network is closed, whatever has dropped the probe first.
fn explain_internal_publisher(failure: &Failure<'_>) -> Option<Cause> {
    let is_dropped_by_option = failure.cause.kind == CauseKind::Option && !failure.cause.is_for_reply;
    if !is_dropped_by_option && !is_dropped_in_forwarding(failure.cause) {
        return None;
    }
    let target = failure.report.redirection?.ip();
    let server = failure.connection.inventory.with_address(target)?;
    let network = &server.attachment_with(target)?.network;
    if !network.is_internal || failure.connection.client.is_some_and(|client| client.is_in(network)) {
        return None;
    }
    let text = format!("the port leads to {} in the network {}, which is internal", server.name, network.name);
    let advice = match server.networks().find(|other| !other.is_internal && other.can_publish_ports) {
        Some(other) => format!("publish the port in the network {} instead, which is not internal", other.name),
        None => format!("start {} in a network that is not internal, too, and publish the port there", server.name),
    };
    Some(Cause { kind: CauseKind::Option, ..failure.restate(text).with_advice(advice) })
}

/// Whether the probe was dropped by a rule with which an engine separates networks. `network` has the destination.
pub(super) fn is_dropped_by_engine(failure: &Failure<'_>, network: Option<&KnownNetwork>) -> bool {
    let Some(rule) = &failure.cause.rule else { return false };
    if let Some(program) = rule.refusal.program() {
        return ENGINE_FIREWALLS.contains(&program) && !failure.cause.is_network_policy;
    }

    // Docker also has rules in iptables' built-in chains.
    let Some(network) = network.filter(|network| network.engine == Engine::Docker) else { return false };
    let client = failure.connection.isolated_client();
    match rule.chain.as_str() {
        // Since Docker 28, a rule for each container drops what arrives for its address from other links.
        "PREROUTING" if rule.table.ends_with(" raw") => {
            rule.text.starts_with(&format!("-A PREROUTING -d {}/", failure.destination.ip()))
                && rule.text.contains("! -i ")
        }
        "FORWARD" if rule.refusal.has_passed_docker() => match client {
            Some(client) => network.isolates_containers && client.is_in(network),
            None => failure.cause.default_rule().is_some(),
        },
        _ => false,
    }
}

/// Explains why a container does not reach the address that another container has in `network`.
pub(crate) fn explain_containers(
    failure: &Failure<'_>,
    client: &KnownContainer,
    server: &KnownContainer,
    network: &KnownNetwork,
) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let client_name = &client.name;
    let server_name = &server.name;
    let network_name = &network.name;
    if client.has_unknown_networks() || client.is_in(network) && !network.isolates_containers {
        return None;
    }
    if client.is_in(network) {
        let text =
            format!("the network {network_name} has the option icc=false, so its containers cannot reach each other");
        let advice = format!("start {client_name} and {server_name} in a network without that option");
        return Some(failure.restate(text).with_advice(advice));
    }

    let address = destination.ip();
    let shared = server.attachments.iter().filter(|attachment| client.is_in(&attachment.network));
    let mut shared_addresses = shared.flat_map(|attachment| &attachment.addresses);
    if let Some(shared_address) = shared_addresses.find(|other| other.is_ipv6() == address.is_ipv6()) {
        let text = format!(
            "{address} is the address of {server_name} in the network {network_name}, which {client_name} is not in"
        );
        return Some(failure.restate(text).with_advice(connect_to(shared_address, destination.port())));
    }
    let advice = if remedy::is_safe_to_join(client, network) {
        Correctable::OutsideOfNetwork(connection.inventory, client, network).into()
    } else {
        ports::advise_container(connection, client, server, destination.port())
    };
    Some(failure.restate(describe_separation(client, server)).with_advice(advice))
}

/// Explains why a container does not reach a port that a container of another network publishes.
fn explain_published_port(failure: &Failure<'_>, client: &KnownContainer) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let (server, published) = connection.find_published_port(destination)?;
    if client.shares_network_with(server) || client.has_unknown_networks() {
        return None;
    }
    let text = format!("{}, and published ports are closed between them", describe_separation(client, server));
    let advice = ports::advise_container(connection, client, server, published.container_port);
    Some(failure.restate(text).with_advice(advice))
}

/// Explains why a container reaches no other machine.
pub(crate) fn explain_way_out(failure: &Failure<'_>, client: &KnownContainer) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let text = match client.internal_network() {
        Some(network) => {
            format!("the network {} is internal, so {} reaches only its containers", network.name, client.name)
        }
        None if client.addresses.is_empty() => format!("{} is in no network", client.name),
        None => return None,
    };

    // The client may need no way out, if the server is on this host.
    let local_advice = match connection.find_published_port(destination) {
        Some((server, published)) => {
            Some(ports::advise_container(connection, client, server, published.container_port))
        }
        None if connection.is_host_address(destination.ip()) && failure.report.source.is_none() => {
            ports::advise_host_server(connection, client, destination.port())
        }
        None => None,
    };
    let advice = local_advice.unwrap_or_else(|| Correctable::NoWayOut(connection.inventory, client).into());
    Some(failure.restate(text).with_advice(advice))
}

/// Explains that a container has no route because it has no address of the destination's family.
fn explain_missing_family(failure: &Failure<'_>, client: &KnownContainer) -> Option<Cause> {
    let address = failure.destination.ip();
    if client.addresses.iter().any(|own| own.is_ipv6() == address.is_ipv6()) {
        return None;
    }
    let network = client.networks().next()?;
    let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
    let cause = failure.restate(format!("{address} needs {family}, which {} does not have", describe_networks(client)));
    let advice = address.is_ipv6().then(|| remedy::enable_ipv6(failure.connection.inventory, network));
    Some(Cause { advice, ..cause })
}

/// Explains why another machine does not reach a container's own address.
fn explain_direct_access(failure: &Failure<'_>, server: &KnownContainer, network: &KnownNetwork) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let Source::Elsewhere { address: client, .. } = connection.source else { return None };
    if !network.is_private_to_host() || network.is_internal || failure.cause.is_for_reply {
        return None;
    }
    let text = format!("other machines reach the containers of the network {} only by published ports", network.name);
    let cause = failure.restate(text);

    let host_address = connection.inventory.host.address_for(client)?;
    let port = destination.port();
    let protocol = connection.options.to.protocol;
    let connect_to_host = |port| format!("connect to {}", SocketAddr::new(host_address, port));
    let advice = match server.ports_to(port, protocol).find(|published| published.is_at(host_address)) {
        Some(published) => Some(connect_to_host(published.host_port)),
        None if port == 0 => None,
        None => {
            let wanted =
                PublishedPort { host_address: Some(host_address), host_port: port, container_port: port, protocol };
            remedy::publish(server, wanted).map(|publish| format!("{publish}, and {}", connect_to_host(port)))
        }
    };
    Some(Cause { advice, ..cause })
}
