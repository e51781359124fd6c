//! The facts about a failed lookup, and why a container's queries miss its network's DNS server.

use std::net::IpAddr;

use model::KernelNames;
use packet_trace::Cause;
use resolver_client::{ALTERNATIVE_ADDRESS, RESOLVER_ADDRESS, attachment_address};

use super::{Difference, describe_networks};
use crate::trace::connection::Connection;
use crate::trace::inventory::{Engine, KnownContainer};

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

/// Explains that a container's queries bypass cnm's resolver, or returns `None` if they reach it. `limit` says what
/// Docker's DNS server lacks.
pub(crate) fn explain_unused_resolver(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
    explain_bypassed_resolver(lookup, client).or_else(|| {
        let Difference { text, remedy, .. } = lookup.changed_interception.as_ref()?;
        Some(lookup.failure(format!("cnm's setup has been changed: {text}")).with_advice(remedy))
    })
}

/// Explains that a container queries other servers than its network's embedded one. `None` if it queries that one.
pub(super) fn explain_bypassed_resolver(lookup: &FailedLookup<'_>, client: &KnownContainer) -> Option<Cause> {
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
