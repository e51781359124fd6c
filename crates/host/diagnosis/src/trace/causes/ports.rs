//! Explains why a container has received the probe, but has no server for it.

use std::net::{IpAddr, SocketAddr};

use itertools::Itertools;
use packet_trace::{Cause, CauseKind, Listener, Protocol};
use resolver_client::{ALTERNATIVE_ADDRESS, RESOLVER_ADDRESS};
use system::message::short_list;

use super::{Failure, connect_to, explain_lost_netns};
use crate::trace::connection::Connection;
use crate::trace::inventory::{KnownContainer, PublishedPort, State};
use crate::trace::remedy::{self, Correctable};

/// The maximum number of ports or containers in a sentence.
pub(crate) const MAX_LISTED: usize = 5;

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let protocol = failure.connection.options.to.protocol;
    let delivery = failure.report.delivery.as_ref().filter(|delivery| delivery.netns.is_some())?;
    let (Some(server), CauseKind::Server) = (failure.server(), failure.cause.kind) else { return None };
    let port = delivery.destination.port();
    // If a socket has the port, the packet trace has already said what is wrong with it.
    let has_socket = server.netns_facts().sockets.on_port(port, protocol).next().is_some();
    if protocol == Protocol::Icmp || has_socket {
        return None;
    }

    let is_direct = failure.destination == delivery.destination;
    if is_direct && failure.destination.ip().is_loopback() {
        return Some(explain_localhost(failure, server));
    }
    if is_direct && server.uses_pasta && failure.report.source == Some(failure.destination.ip()) {
        let address = failure.destination.ip();
        let text = format!("pasta gives {} the host's address, so {address} is the container itself", server.name);
        return Some(failure.restate(text).with_advice(format!("connect to host.containers.internal:{port}")));
    }
    if let Some(cause) = explain_missing_member(failure, server, port) {
        return Some(cause);
    }

    let published = server.ports_from(failure.destination.port(), protocol).next();
    let missing = MissingServer { failure, server, port, protocol };
    Some(match published {
        Some(published) if is_direct && list_open_ports(server, protocol).contains(&published.container_port) => {
            missing.explain_host_port(published)
        }
        Some(published) if !is_direct => missing.explain_other_ports(Some(published)),
        _ if is_direct => missing.explain_former_address().unwrap_or_else(|| missing.explain_other_ports(None)),
        _ => return None,
    })
}

/// Explains a missing server by a container that belongs into the network namespace of `owner`, but is not there.
fn explain_missing_member(failure: &Failure<'_>, owner: &KnownContainer, port: u16) -> Option<Cause> {
    let connection = failure.connection;
    let mut members = connection.inventory.members_of(owner);
    let has_port = |member: &&KnownContainer| list_open_ports(member, connection.options.to.protocol).contains(&port);
    if let Some(member) = members.find(|member| member.has_lost_netns && has_port(member)) {
        return explain_lost_netns(member);
    }

    let stopped =
        Vec::from_iter(connection.inventory.members_of(owner).filter(|member| member.state == State::Stopped));
    let facts = stopped.iter().map(|member| format!("{} {}", member.name, member.describe_stop()));
    let cause =
        failure.restate(format!("{}; in its network namespace, {}", failure.cause.text, short_list(facts, MAX_LISTED)));
    match stopped.as_slice() {
        [] => None,
        [member] => Some(cause.with_advice(Correctable::Stopped(member))),
        _ => Some(cause),
    }
}

/// A port of a container on which no server listens.
struct MissingServer<'a> {
    failure: &'a Failure<'a>,
    server: &'a KnownContainer,
    port: u16,
    protocol: Protocol,
}

impl MissingServer<'_> {
    /// Explains that the client has used the host's port number at the container's address.
    fn explain_host_port(&self, published: PublishedPort) -> Cause {
        let Self { failure, server, port, .. } = self;
        let container_port = published.container_port;
        let text = format!(
            "{} publishes its port {container_port} as {port} on the host, but at its own address it has only \
             {container_port}",
            server.name
        );
        failure.restate(text).with_advice(self.connect_to(container_port))
    }

    /// Explains an address that the user may take for a neighbour's, which has the port. Addresses change at a restart.
    fn explain_former_address(&self) -> Option<Cause> {
        let Self { failure, server, port, protocol } = *self;
        let connection = failure.connection;
        let address = connection.options.to.name.parse::<IpAddr>().ok()?;
        let network = &server.attachment_with(address)?.network;
        let mut others = connection.inventory.netns_owners().filter(|other| other.is_in(network));
        let other =
            others.find(|other| !connection.is_client(other) && list_open_ports(other, protocol).contains(&port))?;

        let text =
            format!("{}, which has the address {address}; {} listens on that port", failure.cause.text, other.name);
        let advice = connection.isolated_client().map(|client| {
            format!("only if you mean {}: {}", other.name, advise_container(connection, client, other, port))
        });
        Some(Cause { advice, ..failure.restate(text) })
    }

    /// Says on which ports the container listens instead. `published` is the published port that the probe has used.
    fn explain_other_ports(&self, published: Option<PublishedPort>) -> Cause {
        let Self { failure, server, port, protocol } = *self;
        let name = &server.name;
        let mut text = failure.cause.text.clone();
        if let Some(published) = published {
            text += &format!(", where `{published}` leads");
        }

        let other_protocol = if protocol == Protocol::Tcp { Protocol::Udp } else { Protocol::Tcp };
        if list_open_ports(server, other_protocol).contains(&port) {
            let advice = match published {
                Some(published) => remedy::publish(server, PublishedPort { protocol: other_protocol, ..published })
                    .map(|publish| format!("{publish}, and connect with {}", upper_case(other_protocol))),
                None => Some(format!("{}/{other_protocol}", self.connect_to(port))),
            };
            return Cause { advice, ..failure.restate(format!("{text}; {name} listens on {port}/{other_protocol}")) };
        }

        let ports = list_open_ports(server, protocol);
        let advice = match (ports.as_slice(), published) {
            ([], _) => {
                let text = format!("{text}, nor on any other {} port: it may still be starting", upper_case(protocol));
                return Cause { advice: remedy::read_logs(server), ..failure.restate(text) };
            }
            // In a pod, the other port probably belongs to another program, which must not be published.
            _ if failure.connection.inventory.members_of(server).count() > 1 => None,
            (&[container_port], Some(published)) => {
                remedy::publish(server, PublishedPort { container_port, ..published })
            }
            (&[port], None) => Some(self.connect_to(port)),
            _ => None,
        };
        Cause { advice, ..failure.restate(format!("{text}; {name} listens on {}", short_list(&ports, MAX_LISTED))) }
    }

    /// Advises the user's destination with another port.
    fn connect_to(&self, port: u16) -> String {
        connect_to(&self.failure.connection.options.to.name, port)
    }
}

/// Explains that `localhost` is the client itself, and says who else has a server on the port. `owner` has the client's
/// network namespace.
pub(crate) fn explain_localhost(failure: &Failure<'_>, owner: &KnownContainer) -> Cause {
    let connection = failure.connection;
    let client = connection.client.unwrap_or(owner);
    let port = failure.destination.port();
    let protocol = connection.options.to.protocol;
    let mut text = format!(
        "{} is the container {} itself, and no server listens there on port {port}/{protocol}",
        connection.options.to.name, client.name
    );

    // Each server with the port at its own address.
    let mut servers = Vec::new();
    for container in connection.inventory.netns_owners().filter(|container| container.inode != client.inode) {
        match container.ports_from(port, protocol).next() {
            Some(published) => servers.push((container, published.container_port)),
            None if list_open_ports(container, protocol).contains(&port) => servers.push((container, port)),
            None => {}
        }
    }
    if servers.iter().any(|(container, _)| client.shares_network_with(container)) {
        servers.retain(|(container, _)| client.shares_network_with(container));
    } else if let Some(cause) = explain_missing_member(failure, owner, port) {
        return cause;
    } else if let Some(advice) = advise_host_server(connection, client, port) {
        return failure.restate(format!("{text}; the host has such a server")).with_advice(advice);
    }

    if !servers.is_empty() {
        let names = short_list(servers.iter().map(|(container, _)| &container.name), MAX_LISTED);
        text += &format!("; that port belongs to {names}");
    }
    let advice = match servers.as_slice() {
        [(server, port)] => advise_container(connection, client, server, *port),
        _ => "connect to the name of the server's container".into(),
    };
    failure.restate(text).with_advice(advice)
}

/// Advises how a container reaches the host's own server on `port`. `None` if there is none.
pub(super) fn advise_host_server(connection: &Connection<'_>, client: &KnownContainer, port: u16) -> Option<String> {
    // The engines hold a socket for each published port.
    let mut published_ports = connection.inventory.netns_owners().flat_map(|container| &container.ports);
    if published_ports.any(|published| published.host_port == port) {
        return None;
    }
    let listeners = Vec::from_iter(connection.inventory.host.sockets.on_port(port, connection.options.to.protocol));
    listeners.first()?;

    let address = SocketAddr::new(connection.gateway_of(client)?, port);
    if listeners.iter().any(|listener| listener.accepts(address)) {
        return Some(format!("connect to {address}"));
    }
    Some(format!("let the host's server listen on {}, too, and connect to {address}", address.ip()))
}

/// Advises how one container reaches a `port` of another.
pub(super) fn advise_container(
    connection: &Connection<'_>,
    client: &KnownContainer,
    server: &KnownContainer,
    port: u16,
) -> String {
    let shares_dns = client.networks_shared_with(server).any(|network| network.has_dns);
    let name = if shares_dns { server.names().next().unwrap_or(&server.name) } else { &server.name };
    let advice = connect_to(name, port);
    if shares_dns {
        return advice;
    }
    Correctable::NoSharedNetwork(connection.inventory, client, server, name).remedy().and_then(&advice)
}

/// Lists the ports on which a container accepts packets from elsewhere. Empty if the container has just ended.
pub(super) fn list_open_ports(container: &KnownContainer, protocol: Protocol) -> Vec<u16> {
    let is_open = |listener: &&Listener| {
        let address = listener.address.ip();
        !address.is_loopback() && address != RESOLVER_ADDRESS && address != ALTERNATIVE_ADDRESS
    };
    let listeners = container.netns_facts().sockets.of(protocol).iter().filter(is_open);
    listeners.map(|listener| listener.address.port()).sorted().dedup().collect()
}

pub(super) fn upper_case(protocol: Protocol) -> String {
    protocol.to_string().to_ascii_uppercase()
}
