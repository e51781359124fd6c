//! Explains why a name does not resolve, if the name is a container's or the host's, or if the queries miss the
//! DNS server of the container's network.

use std::net::IpAddr;

use model::KernelNames;
use model::keys::misspelling::most_similar;
use packet_trace::{Cause, CauseKind};
use resolver_client::{ALTERNATIVE_ADDRESS, RESOLVER_ADDRESS, attachment_address};

use super::{
    Difference, cluster, connect_to, describe_membership, describe_networks, describe_separation, explain_lost_netns,
    ports, remote_containers,
};
use crate::trace::connection::Connection;
use crate::trace::inventory::{Engine, KnownContainer, State};
use crate::trace::remedy::{self, Correctable, Remedy};

/// The names under which Docker Desktop and podman offer the host to containers.
const HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

/// A container's lookup of the server's name that has found no address.
pub(crate) struct FailedLookup<'a> {
    pub(crate) connection: &'a Connection<'a>,
    pub(crate) name: &'a str,
    /// The name without the name or domain of one of the client's overlays.
    pub(crate) short_name: String,
    /// The client's first DNS server, if it has one.
    pub(crate) first_server: Option<IpAddr>,
    /// Whether a DNS server has said that the name has no address, instead of failing.
    pub(crate) is_denied: bool,
    /// Whether the first server fails only for names without a dot.
    pub(crate) needs_dot: bool,
    /// Whether the first server resolves the client's own name.
    pub(crate) resolves_containers: bool,
    /// Whether the host's `/etc/hosts` has the name.
    pub(crate) is_known_to_host: bool,
    /// Why the queries that the container sends to Docker's DNS server do not get to cnm's resolver.
    pub(crate) changed_interception: Option<Difference>,
}

impl<'a> FailedLookup<'a> {
    /// Returns a lookup for which no query was sent.
    pub(crate) fn without_queries(connection: &'a Connection<'a>) -> Self {
        let name = &connection.options.to.name;
        Self {
            connection,
            name,
            short_name: name.clone(),
            first_server: None,
            is_denied: false,
            needs_dot: false,
            resolves_containers: false,
            is_known_to_host: false,
            changed_interception: None,
        }
    }

    pub(crate) fn failure(&self, reason: impl AsRef<str>) -> Cause {
        self.connection.name_failure(reason)
    }
}

/// Explains the failed lookup of a `client`. `None` if the cause may be a DNS server.
pub(crate) fn explain(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    match find_container(lookup.connection, client) {
        Some(container) if is_near(client, container) => explain_container(lookup, client, container),
        distant => explain_without_neighbour(lookup, client, distant),
    }
}

/// Explains a name that no container near the client has. A `distant` container of this host may only happen to have
/// the name, so the other explanations come first.
fn explain_without_neighbour(
    lookup: &FailedLookup<'_>,
    client: &KnownContainer,
    distant: Option<&KnownContainer>,
) -> Option<Cause> {
    if !lookup.connection.inventory.cluster.containers_called(&lookup.short_name).is_empty() {
        return explain_remote_container(lookup, client);
    }
    if let Some(cause) = explain_host_name(lookup, client) {
        return Some(cause);
    }
    match distant {
        Some(_) if lookup.name.contains('.') && !lookup.is_denied => None,
        Some(container) => explain_distant_container(lookup, client, container),
        None if lookup.short_name.contains('.') => explain_wrong_domain(lookup, client),
        None if lookup.is_known_to_host => None,
        None => explain_missing_host(lookup, client).or_else(|| explain_unknown_container(lookup, client)),
    }
}

/// Explains a name that this host does not know, if it may lack containers of the client's overlays.
pub(crate) fn explain_missing_host(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let problem = cluster::find_missing_host(lookup.connection, client)?;
    let similar = find_similar_neighbour(lookup, client).map(|name| format!(" (only {name})")).unwrap_or_default();
    let cause = lookup.failure(format!("this host knows no container of that name{similar}, but {}", problem.msg));
    // Without the agent, not even the hosts are known.
    let kind = if lookup.connection.inventory.cluster.status.is_some() { CauseKind::Name } else { CauseKind::Unknown };
    Some(Cause { kind, ..cause.with_advice(problem.details) })
}

/// Finds the container that the client means by the server's name. Prefers one in the client's networks or Compose
/// project, then one whose own name it is, then a running one.
pub(crate) fn find_container<'a>(connection: &Connection<'a>, client: &KnownContainer) -> Option<&'a KnownContainer> {
    let name = &connection.options.to.name;
    let named = connection.inventory.containers.iter().filter(|container| container.is_called(name));
    named.min_by_key(|container| {
        (!is_near(client, container), container.name != *name, container.state == State::Stopped)
    })
}

pub(crate) fn is_near(client: &KnownContainer, other: &KnownContainer) -> bool {
    client.shares_network_with(other) || client.project().is_some() && client.project() == other.project()
}

/// Like [`explain_container`], but says so if the user may mean a container of their own Compose project, or of
/// another host.
fn explain_distant_container(
    lookup: &FailedLookup<'_>,
    client: &KnownContainer,
    server: &KnownContainer,
) -> Option<Cause> {
    let mut cause = explain_container(lookup, client, server)?;
    if let Some(project) = client.project()
        && server.project().is_some()
        && !server.name.eq_ignore_ascii_case(lookup.name)
    {
        cause.text += &format!("; the project {project} has no container of that name");
        cause.advice = cause.advice.map(|advice| format!("only if you mean {}: {advice}", server.name));
    }
    if let Some(problem) = cluster::find_missing_host(lookup.connection, client) {
        cause.text += &format!("; in case you mean a container of another host: {}", problem.msg);
    }
    Some(cause)
}

/// Explains why `client` does not resolve the name of the container `server`. `None` if it should.
fn explain_container(lookup: &FailedLookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let connection = lookup.connection;
    let port = connection.options.to.port;
    let no_shared_network = Correctable::NoSharedNetwork(connection.inventory, client, server, lookup.name);
    let shared = Vec::from_iter(client.networks_shared_with(server));
    let has_dns = shared.iter().any(|network| network.has_dns);
    let server_name = &server.name;

    let (reason, advice) = if server.state == State::Stopped {
        let start = Correctable::Stopped(server).remedy();
        let needs_network = !has_dns && !server.attachments.is_empty() && !server.has_crashed();
        let advice = match no_shared_network.remedy() {
            Remedy::Command(command) if needs_network => format!("{start} && {command}"),
            _ => start.to_string(),
        };
        (format!("{server_name} {}", server.describe_stop()), advice)
    } else if client.engine == Engine::Kubernetes {
        let advice = "connect to a Service; to trace the way to the pod, write NAMESPACE/POD";
        ("the name of a pod is no DNS name".to_owned(), advice.to_owned())
    } else if client.uses_host_network || server.uses_host_network {
        return explain_host_network(lookup, client, server);
    } else if (client.inode == server.inode
        || client.netns_owner.is_some() && client.owner_name() == server.owner_name())
        && client.name != server.name
    {
        ("the two containers share one network namespace".into(), connect_to("localhost", port))
    } else if client.has_unknown_networks() || server.has_unknown_networks() || server.has_lost_netns {
        return explain_lost_netns(server);
    } else if has_dns && let Some(owner) = &server.netns_owner {
        let reason = format!("{server_name} has no name of its own, because it uses the network of {owner}");
        (reason, connect_to(owner, port))
    } else if has_dns {
        return explain_bypassed_resolver(lookup, client).or_else(|| explain_alias(lookup, client, server));
    } else if let Some(network) = shared.first() {
        // A new network could give the containers a way out, because podman 4 has no DNS in internal networks.
        let address =
            server.addresses.iter().find(|address| network.is_internal && network.subnet_with(**address).is_some());
        let advice = address.map_or_else(|| no_shared_network.into(), |address| connect_to(address, port));
        (format!("their network {} has no DNS for container names", network.name), advice)
    } else {
        (describe_separation(client, server), no_shared_network.into())
    };
    Some(lookup.failure(reason).with_advice(advice))
}

/// Explains a name that does not resolve because the client or the server uses the host's network.
fn explain_host_network(lookup: &FailedLookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let connection = lookup.connection;
    let port = connection.options.to.port;
    let advice = if !client.uses_host_network {
        let gateway = connection.gateway_of(client)?;
        ports::advise_host_server(connection, client, port).unwrap_or_else(|| connect_to(gateway, port))
    } else if server.uses_host_network {
        connect_to("localhost", port)
    } else if let Some(published) = server.ports.iter().find(|published| published.container_port == port) {
        let address = published.host_address.map_or("localhost".into(), |address| address.to_string());
        connect_to(address, published.host_port)
    } else {
        format!("start {} in {}", client.name, describe_networks(server))
    };
    let name = if server.uses_host_network { &server.name } else { &client.name };
    Some(lookup.failure(format!("{name} uses the host's network, where containers have no names")).with_advice(advice))
}

/// Explains that a name is a container's alias only in a network that the client is not in.
fn explain_alias(lookup: &FailedLookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let has_alias = |aliases: &[String]| aliases.iter().any(|alias| alias.eq_ignore_ascii_case(lookup.name));
    let mut with_alias = server.attachments.iter().filter(|attachment| has_alias(&attachment.aliases));
    let network = &with_alias.clone().next()?.network;
    if server.name.eq_ignore_ascii_case(lookup.name) || with_alias.any(|attachment| client.is_in(&attachment.network)) {
        return None;
    }
    let reason = format!("{} has that alias only in the network {}", server.name, network.name);
    Some(lookup.failure(reason).with_advice(format!("use the name {}", server.name)))
}

/// Explains why `client` does not resolve the name of another host's container.
fn explain_remote_container(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let facts = &*lookup.connection.inventory.cluster;
    let containers = facts.containers_called(&lookup.short_name);
    let server = containers.iter().max_by_key(|container| client.is_in_overlay(container.network))?;
    let name = lookup.name;
    let host = server.host;
    let network = server.network;
    if client.is_in_overlay(network) {
        return explain_unused_resolver(lookup, client).or_else(|| {
            let problem = cluster::find_reason_for_ignoring(facts, host, network)?;
            let cause = lookup.failure(format!("it is on the host {host}, but {}", problem.msg));
            lookup.resolves_containers.then(|| cause.with_advice(problem.details))
        });
    }

    let advice = Correctable::OutsideOfNames(lookup.connection.inventory, client, network);
    let reason = format!("{name} is in the network {network} on the host {host}, and {}", describe_membership(client));
    Some(lookup.failure(reason).with_advice(advice))
}

fn explain_host_name(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let name = HOST_NAMES.iter().find(|name| name.eq_ignore_ascii_case(lookup.name))?;
    let advice = match client.engine {
        _ if client.uses_host_network => "connect to localhost".to_owned(),
        Engine::Docker | Engine::Podman => remedy::with_option(client, &format!("--add-host {name}:host-gateway")),
        _ => format!("connect to the host's address {}", lookup.connection.gateway_of(client)?),
    };
    Some(lookup.failure("the container's /etc/hosts does not have this name for the host").with_advice(advice))
}

/// Explains a name like `web.back` if `web` is a neighbour of the client, and `back` a network that `web` is not in.
/// Compose's own short name for a network does not count in DNS either.
fn explain_wrong_domain(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let inventory = lookup.connection.inventory;
    let (name, domain) = lookup.name.split_once('.')?;
    let of_project = client.project().map(|project| format!("{project}_{domain}"));
    inventory.networks.iter().find(|network| network.name == domain || Some(&network.name) == of_project.as_ref())?;
    let server = inventory.netns_owners().find(|server| server.is_called(name) && is_near(client, server))?;
    let network = client.networks_shared_with(server).find(|network| network.has_dns)?;
    let reason = format!("{} is in the network {}, and not in one called {domain}", server.name, network.name);
    Some(lookup.failure(reason).with_advice(format!("use the name {name}")))
}

/// Explains a name without dots that no container has. `None` if the name may be missing for another reason.
fn explain_unknown_container(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let inventory = lookup.connection.inventory;
    if !inventory.is_complete {
        return None;
    }
    let similar = find_similar_neighbour(lookup, client);

    // If the upstream servers fail, the name may be one of theirs, unless the client has no way to ask them.
    let is_settled = lookup.is_denied || similar.is_some() || client.internal_network().is_some();
    let all_names = Vec::from_iter(inventory.containers.iter().flat_map(KnownContainer::names));
    let similar = similar.or_else(|| most_similar(lookup.name, &all_names).filter(|name| *name != client.name));
    let elsewhere = remote_containers::describe_unknown_places(lookup.connection, client);
    let lacks_dns = !elsewhere.is_empty() && client.networks().all(|network| !network.has_dns);
    if !(lookup.resolves_containers || lacks_dns || similar.is_some()) || !(is_settled || lookup.needs_dot) {
        return None;
    }
    let cause = lookup.failure(format!("no container in {} has that name", describe_networks(client)));
    Some(match similar {
        Some(similar) => cause.with_advice(format!("if you mean {similar}, use that name")),
        None => Cause { text: cause.text + &elsewhere, ..cause },
    })
}

/// Finds a name in the client's networks, on any host, that the user may have mistyped.
fn find_similar_neighbour<'a>(lookup: &FailedLookup<'a>, client: &KnownContainer) -> Option<&'a str> {
    let inventory = lookup.connection.inventory;
    let neighbours = inventory.containers.iter().filter(|other| client.shares_network_with(other));
    let mut names =
        Vec::from_iter(neighbours.filter(|other| other.name != client.name).flat_map(KnownContainer::names));
    for other in inventory.cluster.containers().into_iter().filter(|other| client.is_in_overlay(other.network)) {
        names.extend(other.endpoint.names.iter().map(String::as_str));
    }
    most_similar(lookup.name, &names)
}

/// Explains that a container's queries bypass cnm's resolver, or returns `None` if they reach it.
pub(crate) fn explain_unused_resolver(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    explain_bypassed_resolver(lookup, client).or_else(|| {
        let Difference { text, remedy, .. } = lookup.changed_interception.as_ref()?;
        Some(lookup.failure(format!("cnm's setup has been changed: {text}")).with_advice(remedy))
    })
}

/// Explains that a container queries other servers than its network's embedded one. `None` if it queries that one.
fn explain_bypassed_resolver(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let first = lookup.first_server?;
    if is_embedded(lookup.connection, client, first) {
        return None;
    }
    let has_aardvark = client.engine == Engine::Podman && client.saved_results.is_empty();
    let embedded = if has_aardvark { lookup.connection.gateway_of(client)? } else { RESOLVER_ADDRESS.into() };
    let reason = format!("it queries {first}, and not the DNS server of {}", describe_networks(client));
    let advice = format!("make `nameserver {embedded}` the first line of /etc/resolv.conf in {}", client.name);
    Some(lookup.failure(reason).with_advice(advice))
}

pub(crate) fn is_embedded(connection: &Connection<'_>, client: &KnownContainer, server: IpAddr) -> bool {
    let is_gateway = client.networks().any(|network| network.has_dns && network.subnet_with(server).is_some())
        && connection.is_host_address(server);
    let is_of_attachment =
        client.saved_results.iter().any(|saved| server == attachment_address(&saved.id.tag().to_string()));
    is_gateway
        || is_of_attachment
        || server == RESOLVER_ADDRESS
        || server == ALTERNATIVE_ADDRESS && !client.saved_results.is_empty()
}
