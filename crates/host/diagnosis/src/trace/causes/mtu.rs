//! Advises on links whose MTU is smaller than the containers'.

use std::net::SocketAddr;

use packet_trace::{Cause, Departure, Fault, Report, Source};
use system::message::quote;

use super::Failure;
use crate::trace::connection::Connection;
use crate::trace::inventory::Engine;
use crate::trace::remedy;

/// Returns a hint if the probe has passed a path that the connection's largest packets do not fit.
pub(crate) fn find_hint(connection: &Connection<'_>, destination: SocketAddr, report: &Report) -> Option<String> {
    let (Some(sizes), None) = (&report.packet_sizes, connection.options.size) else { return None };
    let (place, mtu) = if sizes.of_path < sizes.of_ends {
        (sizes.narrowest_link.clone(), sizes.of_path)
    } else {
        find_tunnel_mtu(connection, report.departure?).filter(|(_, mtu)| *mtu < sizes.of_ends)?
    };

    // A large probe must begin in the container, because an imitated one does not pass the sender's link.
    let command = match (&connection.source, report.delivery.as_ref().and_then(|delivery| delivery.netns.as_ref())) {
        (Source::Elsewhere { address, .. }, Some(netns)) => {
            format!("cnm trace {} {address}", quote(&connection.inventory.in_netns(netns)?.name))
        }
        _ => format!("cnm trace {} {}", quote(&connection.options.from), destination.ip()),
    };
    Some(format!(
        "the containers send up to {0} bytes, but {place} carries only {mtu}; if large transfers hang, run: {command} \
         --size {0}",
        sizes.of_ends
    ))
}

/// Returns the name of the path that a tunnelled probe has taken, and the length of the largest inner packet that fits.
fn find_tunnel_mtu(connection: &Connection<'_>, departure: Departure) -> Option<(String, u32)> {
    let peer = departure.tunnel_peer?;
    connection.inventory.cluster.hosts().find_map(|host| {
        let mtu = host.ports.iter().find(|port| port.address.ip() == peer)?.path_mtu?;
        Some((format!("the path to {}", host.name), mtu.saturating_sub(departure.overhead)))
    })
}

/// Advises the option that gives the client's network the MTU of the path.
pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, report, cause, .. } = *failure;
    let Some(Fault::TooLarge(mtu)) = cause.fault else { return None };
    let network = &connection.isolated_client()?.attachment_with(report.source?)?.network;
    let advice = match network.engine {
        Engine::Docker if network.is_default() => {
            format!("put \"mtu\": {mtu} into /etc/docker/daemon.json, and restart Docker")
        }
        Engine::Docker => remedy::with_network_option(network, &format!("-o com.docker.network.driver.mtu={mtu}")),
        Engine::Podman | Engine::Cnm => remedy::with_network_option(network, &format!("-o mtu={mtu}")),
        Engine::Kubernetes | Engine::Other => return None,
    };
    Some(cause.clone().with_advice(advice))
}
