//! Records the facts about a failed lookup, and explains it by services, by containers or by DNS servers.

use std::net::IpAddr;

use cni_protocol::Error;
use model::{VIRTUAL_PREFIX, service_of_virtual_name};
use packet_trace::{Answer, Cause, ask};
use resolver_client::ALTERNATIVE_ADDRESS;

use super::dns_servers::{self, Lookup, USUAL_WAIT};
use super::virtual_address;
use crate::trace::causes::names::{self, FailedLookup, explain_missing_host, explain_unused_resolver, is_near};
use crate::trace::causes::{describe_membership, describe_networks};
use crate::trace::inventory::{Engine, KnownContainer, KnownNetwork};
use crate::trace::prober::Prober;
use crate::trace::remedy::Correctable;
use crate::trace::service;

/// Explains a lookup that has ended with this `answer` of the DNS `server`.
pub(crate) fn explain(lookup: &Lookup<'_>, server: IpAddr, answer: &Answer) -> Result<Cause, Error> {
    let facts = record(lookup, answer)?;
    match explain_virtual_name(lookup.prober, &facts)?.or_else(|| names::explain(&facts, lookup.prober.client?)) {
        Some(cause) => Ok(cause),
        None => dns_servers::explain(lookup, server, answer),
    }
}

fn record<'a>(lookup: &Lookup<'a>, answer: &Answer) -> Result<FailedLookup<'a>, Error> {
    let mut facts = FailedLookup::without_queries(lookup.prober);
    let networks = lookup.prober.client.into_iter().flat_map(KnownContainer::networks);
    for overlay in networks.filter(|network| network.driver == "overlay") {
        facts.short_name = service::strip_domain(&facts.short_name, &overlay.name)?;
    }
    facts.first_server = lookup.resolver.servers().first().copied();
    let (Some(client), Some(server)) = (lookup.prober.client, facts.first_server) else { return Ok(facts) };

    facts.is_denied = answer.is_final();
    facts.needs_dot = !answer.is_final() && lookup.needs_dot(lookup.namespace, server);
    facts.resolves_containers =
        matches!(ask(lookup.namespace, server, client.owner_name(), USUAL_WAIT), Answer::Addresses(_));
    facts.is_known_to_host = !lookup.host_resolver().find_in_hosts(lookup.name).is_empty();
    if is_intercepted(client) {
        facts.changed_interception = lookup.prober.find_difference(client);
    }
    Ok(facts)
}

/// Whether cnm redirects the queries that a container sends to Docker's DNS server.
fn is_intercepted(client: &KnownContainer) -> bool {
    client.engine == Engine::Docker && !client.dns_servers.contains(&ALTERNATIVE_ADDRESS.into())
}

/// Explains a name like `api.vip.internal` or `vip.api`. `None` if it may be a public name, or if it should resolve.
fn explain_virtual_name(prober: &Prober<'_>, lookup: &FailedLookup<'_>) -> Result<Option<Cause>, Error> {
    let full_name = lookup.name.to_ascii_lowercase();
    let internal_name = service_of_virtual_name(full_name.trim_end_matches('.'));
    let Some(name) = internal_name.or(full_name.strip_prefix(VIRTUAL_PREFIX)) else { return Ok(None) };
    if prober.inventory.containers.iter().any(|container| container.is_called(&full_name)) {
        return Ok(None);
    }
    let traced = service::find_by_name(prober, name)?;
    let Some(client) = prober.isolated_client() else {
        return Ok(traced.map(|traced| virtual_address::explain_unresolved(prober, &traced)));
    };
    if let Some(traced) = traced {
        if client.networks().any(|network| network.name == traced.network) {
            return Ok(explain_unused_resolver(lookup, client));
        }
        let reason = format!("it is the name of {}, and {}", traced.describe(), describe_membership(client));
        let advice = Correctable::OutsideOfNames(prober.inventory, client, &traced.network);
        return Ok(Some(lookup.failure(reason).with_advice(advice)));
    }

    let is_cnms = |network: &&KnownNetwork| client.saved_results.iter().any(|saved| saved.id.network == network.name);
    for network in client.networks().filter(is_cnms).filter(|network| network.has_dns) {
        // A name in `vip.internal` resolves even without a replica.
        if internal_name.is_some() {
            return Ok(explain_unused_resolver(lookup, client));
        }
        let name = service::strip_domain(name, &network.name)?;
        if name.contains('.') {
            continue;
        }
        let has_stopped_replica = virtual_address::find_stopped_replica(prober, client, &name).is_some();
        if !has_stopped_replica && let Some(cause) = explain_missing_host(lookup, client) {
            return Ok(Some(cause));
        }
        let reason = format!("the service {name} has no replica in {}", describe_networks(client));
        let advice = virtual_address::advise_replica(prober, client, &network.name, &name);
        return Ok(Some(lookup.failure(reason).with_advice(advice)));
    }
    let is_neighbour = |other: &KnownContainer| other.is_called(name) && is_near(client, other);
    if internal_name.is_none() && !prober.inventory.containers.iter().any(is_neighbour) {
        return Ok(None);
    }
    let reason = "only cnm's networks with DNS have virtual addresses";
    Ok(Some(lookup.failure(reason).with_advice(format!("use the name {name}"))))
}
