//! Explains a probe or a name that `allowTo` or `allowFrom` has refused.

use std::net::IpAddr;

use model::keys::firewall::ALLOW_TO;
use model::{AllowEntry, AllowList, AllowedPeer, NamePattern, OwnerTag, PortRange};
use packet_trace::{Cause, DNS_PORT};

use super::Failure;
use crate::trace::connection::Connection;
use crate::trace::inventory::{KnownContainer, KnownNetwork};
use crate::trace::remedy::Correctable;

/// Names the list, and the narrowest entry that would allow the connection.
pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let connection = failure.connection;
    let rule = failure.cause.rule.as_ref()?;
    let ((network_hash, key), packet) = rule.refusal.allow_list().zip(rule.host_packet)?;
    let is_refusing = |name: &str| OwnerTag::network_hash(name) == network_hash;

    let mut networks = connection.client.into_iter().flat_map(KnownContainer::networks);
    let list = networks.find(|network| is_refusing(&network.name)).and_then(KnownNetwork::allow_to).unwrap_or_default();
    let (entry, remark) = if key == ALLOW_TO.name {
        let (peer, remark) = choose_destination(failure, &list);
        (AllowEntry { peer, ports: ports_of(connection) }, remark)
    } else {
        (AllowEntry { peer: AllowedPeer::Subnet(packet.source.ip().into()), ports: None }, "")
    };

    let Some(network) = connection.inventory.configurations.iter().find(|network| is_refusing(&network.name)) else {
        let cause = failure.restate(format!("a network's {key} has no entry for {entry}"));
        return Some(cause.with_advice(format!("add {entry} to that list")));
    };
    let cause = failure.restate(format!("{key} of the network {} has no entry for {entry}{remark}", network.name));
    if key == ALLOW_TO.name && failure.destination.port() == DNS_PORT && !list.names().is_empty() {
        return Some(cause.with_advice("let the container ask 127.0.0.11, because only its responses open addresses"));
    }
    Some(cause.with_advice(advise_entry(connection, &network.name, key, &entry)))
}

/// Returns how `list` should name the probe's destination, and why an entry that it has does not suffice.
fn choose_destination(failure: &Failure<'_>, list: &AllowList) -> (AllowedPeer, &'static str) {
    let connection = failure.connection;
    let address = failure.destination.ip();
    let by_address = AllowedPeer::Subnet(address.into());
    let name = NamePattern::exact(&connection.options.to.name);
    // Do not advise a list's first name, which could block all other lookups, or a name that only /etc/hosts can have
    // resolved.
    let is_learnable = |name: &NamePattern| {
        let mut lists = connection.client.into_iter().flat_map(KnownContainer::networks).map(KnownNetwork::allow_to);
        !list.names().is_empty()
            && lists.any(|list| list.is_none_or(|list| !list.limits_dns() || list.has_name(&name.domain)))
    };
    let Some(name) = name.filter(is_learnable) else {
        // The program may use another of the host's addresses than the trace has chosen.
        let means_host = connection.is_host_address(address) && connection.options.to.name.parse::<IpAddr>().is_err();
        return (if means_host { AllowedPeer::Host } else { by_address }, "");
    };

    let entry = list.entries_for(&name.domain).find(|entry| entry.has_ports(ports_of(connection)));
    match entry {
        _ if !NamePattern::can_open(address) => (by_address, "; no name opens such an address"),
        Some(entry) if entry.is_wildcard() => {
            (AllowedPeer::Name(name), "; a wildcard opens only addresses of the internet")
        }
        Some(_) => (by_address, "; the name is listed, but this address is not from container DNS"),
        None => (AllowedPeer::Name(name), ""),
    }
}

/// Explains that none of a client's networks forwards the server's name, if a list is among the reasons.
pub(crate) fn explain_name(connection: &Connection<'_>, client: &KnownContainer) -> Option<Cause> {
    let name = connection.options.to.name.trim_end_matches('.').to_ascii_lowercase();
    let mut refusing = Vec::new();
    for network in client.networks().filter(|network| network.has_dns && !network.is_internal) {
        refusing.push((&network.name, network.allow_to().filter(|list| list.limits_dns() && !list.has_name(&name))?));
    }
    let (network, list) = refusing.into_iter().min_by_key(|(_, list)| list.0.is_empty())?;
    let cause = connection.name_failure(if list.0.is_empty() {
        format!("the network {network} has allowTo=none, so only its containers' names resolve")
    } else {
        format!("allowTo of the network {network} has no entry for that name")
    });
    let entry =
        NamePattern::exact(&name).map(|name| AllowEntry { peer: AllowedPeer::Name(name), ports: ports_of(connection) });
    Some(Cause { advice: entry.map(|entry| advise_entry(connection, network, ALLOW_TO.name, &entry)), ..cause })
}

fn ports_of(connection: &Connection<'_>) -> Option<PortRange> {
    Some(PortRange::single(connection.options.to.protocol.with_ports()?, connection.options.to.port))
}

fn advise_entry(connection: &Connection<'_>, network: &str, key: &str, entry: &AllowEntry) -> String {
    let mut configurations = connection.inventory.configurations.iter();
    if configurations.any(|other| other.name == network && other.is_from_cached_result) {
        return format!("add {entry} to {key} in the network's file, and restart a container");
    }
    Correctable::MissingEntry(network, key, &entry.to_string()).into()
}
