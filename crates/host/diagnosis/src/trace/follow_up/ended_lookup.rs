//! Works out what a client that has crashed would get for the server's name, without the client's DNS server.

use std::net::IpAddr;

use cni_protocol::Error;
use engine_client::podman::internals::Settings;
use model::{VIRTUAL_PREFIX, service_of_virtual_name};
use packet_trace::{Cause, CauseKind, Resolution, RootDirectory, StubResolver};
use resolver_client::ALTERNATIVE_ADDRESS;

use super::dns_servers::{self, Lookup};
use super::lookup;
use crate::trace::causes::resolvers::FailedLookup;
use crate::trace::causes::{allow_lists, cluster, names};
use crate::trace::inventory::cluster::KnownOverlay;
use crate::trace::inventory::{Engine, KnownContainer};
use crate::trace::prober::Prober;
use crate::trace::target::HOST;

/// What the client's lookup would give.
pub(super) enum Expected {
    /// One address of each server. Empty if cnm cannot tell.
    Addresses(Vec<IpAddr>),
    Failure(Cause),
}

pub(super) fn look_up(prober: &Prober<'_>, client: &KnownContainer) -> Result<Expected, Error> {
    let facts = lookup::record_name(prober)?;
    let full_name = facts.name.trim_end_matches('.').to_ascii_lowercase();
    let service = service_of_virtual_name(&full_name).or(full_name.strip_prefix(VIRTUAL_PREFIX));
    let is_given_by_podman = client.engine == Engine::Podman && service.is_none() && full_name.ends_with(".internal");
    if is_given_by_podman
        || facts.name == HOST
        || client.extra_hosts.iter().any(|host| host.eq_ignore_ascii_case(facts.name))
    {
        return Ok(Expected::Addresses(Vec::new()));
    }

    let name = service.or(facts.short_name.strip_prefix("tasks.")).unwrap_or(&facts.short_name);
    let local = list_local_replicas(prober, client, name);
    let remote = list_remote_replicas(prober, client, name);
    let has_replica = !local.is_empty() || !remote.is_empty();
    if !has_replica && let Some(cause) = explain_idle_overlay(prober, client, name) {
        return Ok(Expected::Failure(cause));
    }
    if let Some(cause) = lookup::explain_virtual_name(prober, &facts)? {
        return Ok(Expected::Failure(cause));
    }
    if !has_replica {
        return ask_upstream(prober, client, facts);
    }

    // A container of this host may have the name only in another network.
    if name == facts.short_name
        && remote.is_empty()
        && let Some(cause) = names::explain(&facts, client)
    {
        return Ok(Expected::Failure(cause));
    }
    Ok(Expected::Addresses([local, remote].concat()))
}

/// Returns the best address of each running container that has the `name` and shares a network with the client.
fn list_local_replicas(prober: &Prober<'_>, client: &KnownContainer, name: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for server in prober.inventory.netns_owners().filter(|server| server.is_called(name)) {
        let shared = server.attachments.iter().filter(|attachment| client.is_in(&attachment.network));
        let best = shared.min_by_key(|attachment| attachment.network.isolates_containers);
        addresses.extend(best.and_then(|attachment| prefer_ipv4(&attachment.addresses)));
    }
    addresses
}

fn list_remote_replicas(prober: &Prober<'_>, client: &KnownContainer, name: &str) -> Vec<IpAddr> {
    let mut servers = prober.inventory.cluster.containers_called(name);
    servers.retain(|server| client.is_in_overlay(server.network));
    servers.iter().filter_map(|server| prefer_ipv4(&server.endpoint.addresses)).collect()
}

fn prefer_ipv4<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> Option<IpAddr> {
    addresses.into_iter().copied().min_by_key(IpAddr::is_ipv6)
}

/// Explains a name that may be on another host, in an overlay of the client that has no container on this host.
fn explain_idle_overlay(prober: &Prober<'_>, client: &KnownContainer, name: &str) -> Option<Cause> {
    if name.contains('.') {
        return None;
    }
    let facts = &*prober.inventory.cluster;
    let is_idle = |overlay: &&KnownOverlay| {
        client.is_in_overlay(&overlay.name) && !facts.is_joined(overlay) && facts.has_other_host(overlay)
    };
    let overlay = facts.overlays.iter().find(is_idle)?;
    Some(cluster::explain_idle_overlay(facts, overlay).unwrap_or_else(|| {
        let text = format!("this host knows the names of {} only while it has a container there", overlay.name);
        Cause::new(CauseKind::Unknown, text)
            .with_advice("start a container in that network that keeps running, and trace again")
    }))
}

/// Whether the client may have other upstream servers or search domains than the host.
fn may_resolve_unlike_host(client: &KnownContainer) -> bool {
    client.has_search_domains
        || client.dns_servers.iter().any(|server| *server != ALTERNATIVE_ADDRESS)
        || client.networks().any(|network| !network.dns_servers.is_empty())
        || client.engine == Engine::Podman
            && !Settings::look_up(Settings::dns_servers).is_ok_and(|servers| servers.is_empty())
}

/// Resolves a name that no container in the client's networks has. The client's DNS server would forward it to the
/// host's servers, so these are asked, unless the client has others or no way to them.
fn ask_upstream<'a>(
    prober: &'a Prober<'a>,
    client: &KnownContainer,
    mut facts: FailedLookup<'a>,
) -> Result<Expected, Error> {
    let resolver = StubResolver::new(prober.host, RootDirectory::Host);
    let lookup = Lookup { prober, namespace: prober.host, resolver: &resolver, name: facts.name };
    let has_own_settings = may_resolve_unlike_host(client);
    // podman copies the host's /etc/hosts into its containers.
    facts.is_known_to_host = !resolver.find_in_hosts(facts.name).is_empty();
    let refusal = if has_own_settings || facts.is_known_to_host {
        None
    } else {
        dns_servers::explain_internal_network(prober, client).or_else(|| allow_lists::explain_name(prober, client))
    };
    let resolution = if has_own_settings || refusal.is_some() {
        None
    } else {
        Some(resolver.resolve(facts.name, prober.options.family))
    };

    facts.resolves_containers = client.networks().any(|network| network.has_dns);
    facts.is_denied = refusal.is_some();
    let is_neighbour = names::find_container(prober, client).is_some_and(|server| names::is_near(client, server));
    match &resolution {
        Some(Resolution::Found { addresses, server: Some(_) }) if !is_neighbour => {
            return Ok(Expected::Addresses(Vec::from_iter(prefer_ipv4(addresses))));
        }
        Some(Resolution::Failed(server, answer)) => {
            facts.is_denied = answer.is_final();
            facts.needs_dot = !answer.is_final() && lookup.needs_dot(prober.host, *server);
        }
        _ => {}
    }

    Ok(match (names::explain(&facts, client).or(refusal), resolution) {
        (Some(cause), _) => Expected::Failure(cause),
        (None, Some(Resolution::Failed(server, answer))) => {
            Expected::Failure(dns_servers::explain(&lookup, server, &answer)?)
        }
        (None, _) => Expected::Addresses(Vec::new()),
    })
}
