//! Explains a probe that `allowTo` or `allowFrom` has refused.

use std::net::IpAddr;

use model::keys::firewall::ALLOW_TO;
use model::{AllowEntry, AllowedPeer, OwnerTag, PortRange};
use packet_trace::{Cause, Protocol};
use system::message::quote;

use super::Failure;

/// Names the list, and the narrowest entry that would allow the connection.
pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, .. } = *failure;
    let rule = failure.cause.rule.as_ref()?;
    let ((network_hash, key), packet) = rule.allow_list().zip(rule.host_packet)?;

    let entry = if key == ALLOW_TO.name {
        let protocol = match connection.options.to.protocol {
            Protocol::Tcp => Some(model::Protocol::Tcp),
            Protocol::Udp => Some(model::Protocol::Udp),
            Protocol::Icmp => None,
        };
        let ports =
            protocol.map(|protocol| PortRange { protocol, first: destination.port(), last: destination.port() });
        // The program may use another of the host's addresses than the trace has chosen.
        let means_host =
            connection.is_host_address(destination.ip()) && connection.options.to.name.parse::<IpAddr>().is_err();
        let peer = if means_host { AllowedPeer::Host } else { AllowedPeer::Subnet(destination.ip().into()) };
        AllowEntry { peer, ports }
    } else {
        AllowEntry { peer: AllowedPeer::Subnet(packet.source.ip().into()), ports: None }
    };

    let networks = &connection.inventory.configurations;
    let Some(network) = networks.iter().find(|network| OwnerTag::network_hash(&network.name) == network_hash) else {
        let cause = failure.restate(format!("a network's {key} has no entry for {entry}"));
        return Some(cause.with_advice(format!("add {entry} to that list")));
    };

    let advice = if network.is_from_cached_result {
        format!("add {entry} to {key} in the network's file, and restart a container")
    } else {
        format!(
            "add {entry} to {key}: `cnm network update {} --add {}`",
            network.name,
            quote(&format!("{key}={entry}"))
        )
    };
    let text = format!("{key} of the network {} has no entry for {entry}", network.name);
    Some(failure.restate(text).with_advice(advice))
}
