//! Explains why a name does not resolve, or resolves to the wrong address, if the name is a container's or the host's.
//! `dns_servers` explains the failures of DNS servers.

use std::net::IpAddr;

use cni_protocol::Error;
use model::keys::misspelling::most_similar;
use model::{KernelNames, RuntimeResolver, VIRTUAL_PREFIX, service_of_virtual_name};
use packet_trace::{Answer, Cause, CauseKind, Report, ask};
use resolver_client::{ALTERNATIVE_ADDRESS, Directory};

pub(crate) use super::dns_servers::Lookup;
use super::{
    cluster, describe_networks, describe_separation, dns_servers, explain_lost_netns, format_target, ports, setup,
    virtual_address,
};
use crate::trace::connection::Connection;
use crate::trace::inventory::remote::{self, RemoteContainer};
use crate::trace::inventory::{Engine, KnownContainer, KnownNetwork, State};
use crate::trace::remedy::{self, Remedy};
use crate::trace::service;

/// The names under which Docker Desktop and podman offer the host to containers.
const HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

/// Explains a lookup that has ended with this `answer` of the DNS `server`.
pub(crate) fn explain(lookup: &Lookup<'_>, server: IpAddr, answer: &Answer) -> Result<Cause, Error> {
    if let Some(cause) = explain_virtual_name(lookup)? {
        return Ok(cause);
    }
    let Some(client) = lookup.connection.client else { return dns_servers::explain(lookup, server, answer) };
    let container = find_container(lookup.connection, client);
    let cause = match container {
        Some(container) if is_near(client, container) => explain_container(lookup, client, container),
        _ => explain_without_neighbour(lookup, client, container, answer)?,
    };
    cause.map_or_else(|| dns_servers::explain(lookup, server, answer), Ok)
}

/// Explains a name like `api.vip.internal` or `vip.api`. `None` if it may be a public name, or if it should resolve.
fn explain_virtual_name(lookup: &Lookup<'_>) -> Result<Option<Cause>, Error> {
    let connection = lookup.connection;
    let full_name = lookup.name.to_ascii_lowercase();
    let internal_name = service_of_virtual_name(full_name.trim_end_matches('.'));
    let Some(name) = internal_name.or(full_name.strip_prefix(VIRTUAL_PREFIX)) else { return Ok(None) };
    if connection.inventory.containers.iter().any(|container| container.is_called(&full_name)) {
        return Ok(None);
    }
    let traced = service::find_by_name(connection, name)?;
    let Some(client) = connection.isolated_client() else {
        return Ok(traced.map(|traced| virtual_address::explain_unresolved(connection, &traced)));
    };
    if let Some(traced) = traced {
        if client.networks().any(|network| network.name == traced.network) {
            return explain_unused_resolver(lookup, client, "does not know virtual addresses");
        }
        let reason =
            format!("it is the name of {}, and {} is in {}", traced.describe(), client.name, describe_networks(client));
        let advice = remedy::join_by_name(connection.inventory, client, &traced.network).into_text();
        return Ok(Some(lookup.failure(reason).with_advice(advice)));
    }

    let is_cnms = |network: &&KnownNetwork| client.saved_results.iter().any(|saved| saved.id.network == network.name);
    for network in client.networks().filter(is_cnms).filter(|network| network.has_dns) {
        // Such a name resolves even without a replica.
        if internal_name.is_some() {
            return explain_unused_resolver(lookup, client, "does not know virtual addresses");
        }
        let name = service::strip_domain(name, &network.name)?;
        if name.contains('.') {
            continue;
        }
        let has_stopped_replica = virtual_address::find_stopped_replica(connection, client, &name).is_some();
        if !has_stopped_replica && let Some(cause) = explain_missing_host(lookup, client) {
            return Ok(Some(cause));
        }
        let reason = format!("the service {name} has no replica in {}", describe_networks(client));
        let advice = virtual_address::advise_replica(connection, client, &network.name, &name);
        return Ok(Some(lookup.failure(reason).with_advice(advice)));
    }
    let is_neighbour = |other: &KnownContainer| other.is_called(name) && is_near(client, other);
    if internal_name.is_none() && !connection.inventory.containers.iter().any(is_neighbour) {
        return Ok(None);
    }
    let reason = "only cnm's networks with DNS have virtual addresses";
    Ok(Some(lookup.failure(reason).with_advice(format!("use the name {name}"))))
}

/// Explains that the queries of a container in one of cnm's networks do not get to cnm's resolver. `limit` says what
/// Docker's DNS server lacks. `None` if they do.
fn explain_unused_resolver(lookup: &Lookup<'_>, client: &KnownContainer, limit: &str) -> Result<Option<Cause>, Error> {
    if let Some(cause) = dns_servers::explain_bypassed_resolver(lookup, client) {
        return Ok(Some(cause));
    }
    if client.engine != Engine::Docker || client.dns_servers.contains(&ALTERNATIVE_ADDRESS.into()) {
        return Ok(None);
    }

    for saved in &client.saved_results {
        let sandbox = Directory::unlocked().read_sandbox(&saved.id.tag().to_string())?;
        if sandbox.is_none_or(|sandbox| sandbox.runtime_resolver == RuntimeResolver::Second) {
            let difference = setup::find_difference(lookup.connection, &[client]);
            return Ok(difference.map(|difference| {
                lookup
                    .failure(format!("cnm's setup has been changed: {}", difference.text))
                    .with_advice(difference.remedy)
            }));
        }
    }
    // COMPAT(0.4.0): that release's driver does not ask for the interception of a container's queries.
    let reason = format!("it was started before cnm's upgrade, and so queries only Docker's DNS server, which {limit}");
    Ok(Some(Cause { advice: remedy::engine_command(client, "restart"), ..lookup.failure(reason) }))
}

/// Explains a name that no container near the client has. A `distant` container of this host may only happen to have
/// the name, so the other explanations come first.
fn explain_without_neighbour(
    lookup: &Lookup<'_>,
    client: &KnownContainer,
    distant: Option<&KnownContainer>,
    answer: &Answer,
) -> Result<Option<Cause>, Error> {
    let remote = remote::find_in_overlays_or_warn(lookup.connection.runtime, lookup.name);
    let of_remote = explain_remote_container(lookup, client, remote.as_deref().unwrap_or_default())?;
    if let Some(cause) = of_remote.or_else(|| explain_host_name(lookup, client)) {
        return Ok(Some(cause));
    }
    Ok(match distant {
        Some(_) if lookup.name.contains('.') && !answer.is_final() => None,
        Some(container) => explain_distant_container(lookup, client, container).map(|mut cause| {
            if let Some(problem) = cluster::find_missing_host(lookup.connection, client) {
                cause.text += &format!("; in case you mean a container of another host: {}", problem.msg);
            }
            cause
        }),
        None if !is_container_name(lookup, client)? => explain_wrong_domain(lookup, client),
        None if dns_servers::is_known_to_host(lookup) => None,
        None => explain_missing_host(lookup, client).or_else(|| explain_unknown_container(lookup, client, answer)),
    })
}

/// Whether the name has no dot, except before the name or the domain of one of the client's overlays.
fn is_container_name(lookup: &Lookup<'_>, client: &KnownContainer) -> Result<bool, Error> {
    let mut name = lookup.name.to_owned();
    for overlay in client.networks().filter(|network| network.driver == "overlay") {
        name = service::strip_domain(&name, &overlay.name)?;
    }
    Ok(!name.contains('.'))
}

/// Explains a name that this host does not know, if it may lack containers of the client's overlays.
fn explain_missing_host(lookup: &Lookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let problem = cluster::find_missing_host(lookup.connection, client)?;
    let cause = lookup.failure(format!("this host knows no container of that name, but {}", problem.msg));
    // Without the agent, not even the hosts are known.
    let kind = if problem.host.is_some() { CauseKind::Name } else { CauseKind::Unknown };
    Some(Cause { kind, ..cause.with_advice(problem.details) })
}

/// Finds the container that the client means by the server's name. Prefers one in the client's networks or Compose
/// project, then one whose own name it is, then a running one.
fn find_container<'a>(connection: &Connection<'a>, client: &KnownContainer) -> Option<&'a KnownContainer> {
    let name = &connection.options.to.name;
    let named = connection.inventory.containers.iter().filter(|container| container.is_called(name));
    named.min_by_key(|container| {
        (!is_near(client, container), container.name != *name, container.state == State::Stopped)
    })
}

fn is_near(client: &KnownContainer, other: &KnownContainer) -> bool {
    client.networks_shared_with(other).next().is_some()
        || client.project().is_some() && client.project() == other.project()
}

/// Like [`explain_container`], but says so if the name belongs to another Compose project, which the user may not mean.
fn explain_distant_container(lookup: &Lookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let cause = explain_container(lookup, client, server)?;
    let Some(project) = client.project() else { return Some(cause) };
    if server.project().is_none() || server.name.eq_ignore_ascii_case(lookup.name) {
        return Some(cause);
    }
    let text = format!("{}; the project {project} has no container of that name", cause.text);
    let advice = cause.advice.as_ref().map(|advice| format!("only if you mean {}: {advice}", server.name));
    Some(Cause { text, advice, ..cause })
}

/// Explains why `client` does not resolve the name of the container `server`. `None` if it should.
fn explain_container(lookup: &Lookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let connection = lookup.connection;
    let connect_to = |name: &str| format!("connect to {}", format_target(name, connection.options.to.port));
    let share_network = || remedy::share_network(connection.inventory, client, server, lookup.name);
    let shared = Vec::from_iter(client.networks_shared_with(server));
    let has_dns = shared.iter().any(|network| network.has_dns);
    let server_name = &server.name;

    let (reason, advice) = if server.state == State::Stopped {
        let start = remedy::start(server);
        let needs_network = !has_dns && !server.attachments.is_empty() && !server.has_crashed();
        let advice = match share_network() {
            Remedy::Command(command) if needs_network => format!("{start} && {command}"),
            _ => start,
        };
        (format!("{server_name} {}", server.describe_stop()), advice)
    } else if client.engine == Engine::Kubernetes {
        let advice = "connect to a Service; to trace the way to the pod, write NAMESPACE/POD";
        ("the name of a pod is no DNS name".to_owned(), advice.to_owned())
    } else if client.uses_host_network || server.uses_host_network {
        return explain_host_network(lookup, client, server);
    } else if client.inode == server.inode && client.name != server.name {
        ("the two containers share one network namespace".into(), connect_to("localhost"))
    } else if client.has_unknown_networks() || server.has_unknown_networks() || server.has_lost_netns {
        return explain_lost_netns(server);
    } else if has_dns && let Some(owner) = &server.netns_owner {
        (format!("{server_name} has no name of its own, because it uses the network of {owner}"), connect_to(owner))
    } else if has_dns {
        return dns_servers::explain_bypassed_resolver(lookup, client)
            .or_else(|| explain_alias(lookup, client, server));
    } else if let Some(network) = shared.first() {
        // A new network could give the containers a way out, because podman 4 has no DNS in internal networks.
        let address =
            server.addresses.iter().find(|address| network.is_internal && network.subnet_with(**address).is_some());
        let advice = address.map_or_else(|| share_network().into_text(), |address| connect_to(&address.to_string()));
        (format!("their network {} has no DNS for container names", network.name), advice)
    } else {
        (describe_separation(client, server), share_network().into_text())
    };
    Some(lookup.failure(reason).with_advice(advice))
}

/// Explains a name that does not resolve because the client or the server uses the host's network.
fn explain_host_network(lookup: &Lookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let connection = lookup.connection;
    let port = connection.options.to.port;
    let advice = if !client.uses_host_network {
        let gateway = connection.gateway_of(client)?;
        ports::advise_host_server(connection, client, port)
            .unwrap_or_else(|| format!("connect to {}", format_target(&gateway.to_string(), port)))
    } else if server.uses_host_network {
        format!("connect to {}", format_target("localhost", port))
    } else if let Some(published) = server.ports.iter().find(|published| published.container_port == port) {
        let address = published.host_address.map_or("localhost".into(), |address| address.to_string());
        format!("connect to {}", format_target(&address, published.host_port))
    } else {
        format!("start {} in {}", client.name, describe_networks(server))
    };
    let name = if server.uses_host_network { &server.name } else { &client.name };
    Some(lookup.failure(format!("{name} uses the host's network, where containers have no names")).with_advice(advice))
}

/// Explains that a name is a container's alias only in a network that the client is not in.
fn explain_alias(lookup: &Lookup<'_>, client: &KnownContainer, server: &KnownContainer) -> Option<Cause> {
    let has_alias = |aliases: &[String]| aliases.iter().any(|alias| alias.eq_ignore_ascii_case(lookup.name));
    let mut with_alias = server.attachments.iter().filter(|attachment| has_alias(&attachment.aliases));
    let network = &with_alias.clone().next()?.network;
    if server.name.eq_ignore_ascii_case(lookup.name) || with_alias.any(|attachment| client.is_in(&attachment.network)) {
        return None;
    }
    let reason = format!("{} has that alias only in the network {}", server.name, network.name);
    Some(lookup.failure(reason).with_advice(format!("use the name {}", server.name)))
}

/// Explains why `client` does not resolve the name of these `containers` on other hosts.
fn explain_remote_container(
    lookup: &Lookup<'_>,
    client: &KnownContainer,
    containers: &[RemoteContainer],
) -> Result<Option<Cause>, Error> {
    let is_client_in = |name: &str| client.networks().any(|network| network.name == name);
    let Some(server) = containers.iter().max_by_key(|container| is_client_in(&container.network)) else {
        return Ok(None);
    };
    let name = lookup.name;
    let host = &server.host;
    let network = &server.network;
    if is_client_in(network) {
        return explain_unused_resolver(lookup, client, &format!("does not know the containers of the host {host}"));
    }

    let advice = remedy::join_by_name(lookup.connection.inventory, client, network).into_text();
    let reason = format!(
        "{name} is in the network {network} on the host {host}, and {} is in {}",
        client.name,
        describe_networks(client)
    );
    Ok(Some(lookup.failure(reason).with_advice(advice)))
}

fn explain_host_name(lookup: &Lookup<'_>, client: &KnownContainer) -> Option<Cause> {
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
fn explain_wrong_domain(lookup: &Lookup<'_>, client: &KnownContainer) -> Option<Cause> {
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
fn explain_unknown_container(lookup: &Lookup<'_>, client: &KnownContainer, answer: &Answer) -> Option<Cause> {
    let inventory = lookup.connection.inventory;
    if !inventory.is_complete {
        return None;
    }
    let neighbours = inventory.containers.iter().filter(|other| client.networks_shared_with(other).next().is_some());
    let names = Vec::from_iter(neighbours.filter(|other| other.name != client.name).flat_map(KnownContainer::names));
    let similar = most_similar(lookup.name, &names);

    // If the upstream servers fail, the name may be one of theirs, unless the client has no way to ask them.
    let resolver = *lookup.resolver.servers().first()?;
    let resolves_containers =
        matches!(ask(lookup.namespace, resolver, client.owner_name(), dns_servers::USUAL_WAIT), Answer::Addresses(_));
    let is_settled = answer.is_final() || similar.is_some() || client.internal_network().is_some();
    let all_names = Vec::from_iter(inventory.containers.iter().flat_map(KnownContainer::names));
    let similar = similar.or_else(|| most_similar(lookup.name, &all_names).filter(|name| *name != client.name));
    if !(resolves_containers || similar.is_some()) || !(is_settled || lookup.needs_dot(lookup.namespace, resolver)) {
        return None;
    }
    let cause = lookup.failure(format!("no container in {} has that name", describe_networks(client)));
    Some(match similar {
        Some(similar) => cause.with_advice(format!("if you mean {similar}, use that name")),
        None => cause,
    })
}

/// Checks that a container's name has resolved to that container. `source` says where the `addresses` were found.
pub(crate) fn check_addresses(connection: &Connection<'_>, source: &str, addresses: &[IpAddr], report: &mut Report) {
    let name = &connection.options.to.name;
    let inventory = connection.inventory;
    let Some(client) = connection.isolated_client() else { return };
    let Some(server) = find_container(connection, client).filter(|server| server.has_netns()) else { return };
    // The name may have replicas on this host, or on other hosts of an overlay.
    let is_replica = |address: &IpAddr| {
        address.is_loopback() && server.inode == client.inode
            || inventory.containers.iter().any(|other| other.is_called(name) && other.addresses.contains(address))
            || client.networks().any(|network| network.driver == "overlay" && network.subnet_with(*address).is_some())
    };
    if addresses.iter().any(is_replica) {
        return;
    }

    let text = format!("{source} resolves {name} to {}, which is not the container {}", addresses[0], server.name);
    // The user may mean the other machine, unless the container is one of the client's neighbours.
    let is_meant = is_near(client, server) && !name.contains('.');
    let is_at_machine =
        |cause: &mut Cause| matches!(cause.kind, CauseKind::Neighbour | CauseKind::Server | CauseKind::Refused);
    if is_meant
        && source == "/etc/hosts"
        && let Some(cause) = report.cause.take_if(is_at_machine)
    {
        let advice = format!("create {} again without `--add-host` for {name}", client.name);
        report.cause = Some(Cause { kind: CauseKind::Name, ..cause.restate(text).with_advice(advice) });
    } else {
        report.hints.push(text);
    }
}
