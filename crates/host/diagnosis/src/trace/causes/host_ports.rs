//! Explains why the host has received the probe itself, instead of passing it on to a container: the port is not
//! published, or not in the way that the client expects.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use packet_trace::tracer::HookPoint;
use packet_trace::{Cause, CauseKind, Protocol, Source};
use system::message::short_list;

use super::ports::{MAX_LISTED, advise_container, list_open_ports, upper_case};
use super::{Failure, cluster, describe_membership, setup};
use crate::trace::inventory::{Engine, KnownContainer, PublishedPort, State};
use crate::trace::remedy::{self, Correctable};

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let protocol = connection.options.to.protocol;
    let is_for_host = failure.report.delivery.as_ref().is_some_and(|delivery| {
        delivery.netns.is_none() && delivery.destination == destination && connection.is_host_address(destination.ip())
    });
    let lacks_server = is_for_host && failure.cause.kind == CauseKind::Server || is_dropped_without_server(failure);
    if !lacks_server || protocol == Protocol::Icmp {
        return None;
    }
    if connection.inventory.host.is_rootless {
        let text = "the trace runs in rootless podman's network namespace, and cannot see the servers of the real host";
        return Some(Cause { kind: CauseKind::Unknown, ..failure.restate(text) });
    }

    let owners = connection.inventory.containers.iter().filter(|container| container.netns_owner.is_none());
    let requests = owners.flat_map(|container| container.ports.iter().map(move |published| (container, *published)));
    let of_port = requests.filter(|(_, published)| published.host_port == destination.port());
    let (stopped, running): (Vec<_>, Vec<_>) = of_port.partition(|(container, _)| container.state == State::Stopped);
    let mismatches = |published: &PublishedPort| (published.protocol != protocol, !published.is_at(destination.ip()));
    if let Some((container, published)) = running.into_iter().min_by_key(|(_, published)| mismatches(published)) {
        return Some(explain_published(failure, container, published));
    }
    // If the host has its own server on the port, the packet trace has already said what is wrong with that server.
    if connection.inventory.host.sockets.on_port(destination.port(), protocol).next().is_some() {
        return None;
    }

    let mut findings = find_unpublished_servers(failure);
    for (container, _) in stopped.into_iter().filter(|(_, published)| published.protocol == protocol) {
        let text = format!("{} publishes that port, but {}", container.name, container.describe_stop());
        findings.push(Finding { text, advice: Some(Correctable::Stopped(container).into()) });
    }
    if findings.is_empty() {
        findings = find_remote_publishers(failure);
    }
    let list = short_list(findings.iter().map(|finding| &finding.text), MAX_LISTED);
    let port = destination.port();
    let cause =
        failure.restate(format!("port {port}/{protocol} of the host is not published, and has no server; {list}"));
    match findings.as_slice() {
        [] => None,
        [finding] => Some(Cause { advice: finding.advice.clone(), ..cause }),
        // Only the user knows which container is meant.
        _ => Some(cause),
    }
}

/// Whether the host's firewall has dropped a probe that no server of the host would have taken anyway.
fn is_dropped_without_server(failure: &Failure<'_>) -> bool {
    let Failure { connection, destination, cause, .. } = *failure;
    let packet =
        cause.rule.as_ref().filter(|rule| rule.refusal.hook == HookPoint::Input).and_then(|rule| rule.host_packet);
    // conmon's socket only reserves a published port, whereas Docker's is a proxy.
    let is_reserved = connection.find_publisher(destination).is_some_and(|owner| owner.engine != Engine::Docker);
    let may_accept = |address: IpAddr| address.is_unspecified() || address == destination.ip();
    let mut sockets = connection.inventory.host.sockets.on_port(destination.port(), connection.options.to.protocol);
    !cause.is_for_reply
        && packet.is_some_and(|packet| packet.destination == destination)
        && (is_reserved || !sockets.any(|socket| may_accept(socket.address.ip())))
}

/// A container that the user may mean by a port of the host, and what would make it get the connection.
struct Finding {
    text: String,
    advice: Option<String>,
}

/// Explains why the probe has not reached a container that has asked for the host's port.
fn explain_published(failure: &Failure<'_>, container: &KnownContainer, published: PublishedPort) -> Cause {
    let Failure { connection, destination, .. } = *failure;
    let name = &container.name;
    let port = destination.port();
    let protocol = connection.options.to.protocol;
    let container_port = published.container_port;

    if container.uses_host_network {
        let text = format!("{name} uses the host's network, where `{published}` has no effect");
        let advice = (port != container_port).then(|| connect_to_port(failure, container_port));
        return Cause { advice, ..failure.restate(text) };
    }
    if !container.networks().any(|network| network.can_publish_ports) && !container.attachments.is_empty() {
        return explain_unpublishable(failure, container, published);
    }
    if published.protocol != protocol {
        let text = format!("{name} publishes port {port} only for {}", upper_case(published.protocol));
        let advice = if list_open_ports(container, protocol).contains(&container_port) {
            remedy::publish(container, PublishedPort { protocol, ..published })
        } else {
            Some(format!("{}/{}", connect_to_port(failure, port), published.protocol))
        };
        return Cause { advice, ..failure.restate(text) };
    }
    if let Some(address) = published.host_address.filter(|address| *address != destination.ip()) {
        let is_from_host = matches!(connection.source, Source::Host(_));
        let advice = match connection.isolated_client() {
            _ if !address.is_loopback() && destination.ip().is_loopback() || is_from_host => {
                Some(format!("connect to {}", SocketAddr::new(address, port)))
            }
            Some(client) => Some(advise_container(connection, client, container, container_port)),
            None => remedy::publish(container, PublishedPort { host_address: Some(destination.ip()), ..published }),
        };
        return Cause { advice, ..failure.restate(format!("{name} publishes port {port} only on {address}")) };
    }
    if destination.is_ipv6() && (destination.ip().is_loopback() || container.addresses.iter().all(IpAddr::is_ipv4)) {
        let text = format!("{name} publishes port {port}, but not on the IPv6 address {}", destination.ip());
        let address = if destination.ip().is_loopback() { "127.0.0.1" } else { "the host's IPv4 address" };
        return failure.restate(text).with_advice(format!("connect to {address}, port {port}"));
    }

    let text = format!("{name} publishes port {port}, but no firewall rule redirects this connection to it");
    setup::explain_missing_rule(failure, container, text)
}

/// Explains a port of a container whose networks publish no ports.
fn explain_unpublishable(failure: &Failure<'_>, container: &KnownContainer, published: PublishedPort) -> Cause {
    let text = format!("`{published}` has no effect, because {}", describe_membership(container));
    if container.internal_network().is_some() {
        let advice = format!("start {} in a network that is not internal, too", container.name);
        return failure.restate(text + ", which is internal").with_advice(advice);
    }
    let server = container.addresses.first().map(|address| SocketAddr::new(*address, published.container_port));
    let advice = server.map(|server| format!("connect to {server}"));
    Cause { advice, ..failure.restate(text + ", which publishes no ports") }
}

/// Finds the running containers that have the probe's port at their own address.
fn find_unpublished_servers(failure: &Failure<'_>) -> Vec<Finding> {
    let Failure { connection, destination, .. } = *failure;
    let port = destination.port();
    let protocol = connection.options.to.protocol;
    let host_address = if destination.ip().is_loopback() { Ipv4Addr::LOCALHOST.into() } else { destination.ip() };

    let mut findings = Vec::new();
    for container in connection.inventory.netns_owners() {
        let name = &container.name;
        let open_ports = list_open_ports(container, protocol);
        let (text, advice) = match container.ports_to(port, protocol).next() {
            Some(published) if open_ports.contains(&published.host_port) && !open_ports.contains(&port) => {
                let swapped = PublishedPort { host_port: port, container_port: published.host_port, ..published };
                let text = format!("{name} has `{published}`, but the host's port must come first");
                (text, remedy::publish(container, swapped))
            }
            Some(published) if published.is_at(destination.ip()) => {
                let text = format!("{name} publishes its port {port} as {}", published.host_port);
                (text, Some(connect_to_port(failure, published.host_port)))
            }
            _ if open_ports.contains(&port) && !connection.is_client(container) => {
                let wanted =
                    PublishedPort { host_address: Some(host_address), host_port: port, container_port: port, protocol };
                let advice = match connection.isolated_client() {
                    Some(client) => Some(advise_container(connection, client, container, port)),
                    None => remedy::publish(container, wanted),
                };
                (format!("{name} listens on that port"), advice)
            }
            _ => continue,
        };
        findings.push(Finding { text, advice });
    }
    findings
}

/// Finds what may keep this host from publishing the port of another host's container.
fn find_remote_publishers(failure: &Failure<'_>) -> Vec<Finding> {
    let facts = &*failure.connection.inventory.cluster;
    let containers = facts.containers();
    let mut findings = Vec::new();
    for overlay in &facts.overlays {
        let name = &overlay.name;
        let members = Vec::from_iter(containers.iter().filter(|container| container.network == name));
        let mut ports = members.iter().flat_map(|member| member.endpoint.ports.iter().map(move |port| (member, port)));
        let port = failure.destination.port();
        if let Some((member, published)) = ports.find(|(_, other)| other.target.port() == port && other.port != port) {
            let text = format!("{} publishes its port {port} as {}", member.endpoint.short_name(), published.port);
            findings.push(Finding { text, advice: Some(connect_to_port(failure, published.port)) });
        } else if !overlay.has_ingress && !members.is_empty() {
            let text =
                format!("the network {name} has no ingress, so each host publishes only its own containers' ports");
            let advice = format!("for a container of another host, connect to that host, such as {}", members[0].host);
            findings.push(Finding { text, advice: Some(advice) });
        } else if overlay.has_ingress
            && let Some(problem) = cluster::find_missing_host_in(facts, overlay)
        {
            findings.push(Finding { text: problem.msg, advice: Some(problem.details) });
        } else if overlay.has_ingress && overlay.uses_agent && !facts.is_joined(overlay) {
            let text = format!("the network {name} has ingress ports, but not on this host");
            findings.push(Finding { text, advice: Some(format!("create the network {name} on this host, too")) });
        }
    }
    findings
}

/// Advises the probe's destination address with another port.
fn connect_to_port(failure: &Failure<'_>, port: u16) -> String {
    format!("connect to {}", SocketAddr::new(failure.destination.ip(), port))
}
