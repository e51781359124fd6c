//! Explains a failure across the hosts of an overlay by what `cnm status` finds, in the same words.

use std::net::IpAddr;

use agent_protocol::status::{Host, Status};
use cni_protocol::Error;
use model::Problem;
use networks::cluster::{agent, definitions};
use packet_trace::{Cause, CauseKind, Fault, Report, Source};

use super::Failure;
use crate::cluster::{Coverage, list_problems};
use crate::trace::connection::Connection;
use crate::trace::inventory::KnownContainer;

/// The length of a probe without `--size`, at most.
const SMALL_PROBE: u16 = 128;

/// Explains a probe that has vanished on its way to a container of another host.
pub(super) fn explain(failure: &Failure<'_>) -> Result<Option<Cause>, Error> {
    let Failure { connection, destination, report, cause } = *failure;
    if !matches!(cause.kind, CauseKind::Unknown | CauseKind::Neighbour) || cause.is_for_reply {
        return Ok(None);
    }
    let peer = report.departure.and_then(|departure| departure.tunnel_peer);
    let address = report.redirection.unwrap_or(destination).ip();
    let is_destination =
        |host: &Host| has_container_at(host, address) || host.tunnel_addresses.values().any(|own| Some(*own) == peer);
    let overhead = report.departure.map_or(0, |departure| departure.overhead);
    Ok(find_fault(connection, address, is_destination, overhead)
        .map(|fault| Cause { detail: Some(cause.text.clone()), ..fault }))
}

/// Completes the report of a probe that has reached its server, if it has only imitated a container of another host.
pub(crate) fn examine_arrival(connection: &Connection<'_>, report: &mut Report) {
    let Source::Elsewhere { address, .. } = connection.source else { return };
    let Some(host) =
        agent::status().into_iter().flat_map(|status| status.hosts).find(|host| has_container_at(host, address))
    else {
        return;
    };
    report.cause = find_fault(connection, address, |other| other.name == host.name, 0);
    if report.cause.is_none() {
        report.caveat = Some(format!(
            "the probe has begun on this host, so this trace has seen neither {0} nor the way from there; if a trace on \
             {0} has ended at its uplink, the packets are lost between the hosts",
            host.name
        ));
    }
}

fn has_container_at(host: &Host, address: IpAddr) -> bool {
    host.subnets.iter().any(|subnet| subnet.contains(&address))
}

/// Lets the agent test the way to the host of the container with this `address`. Returns the problem that stops a probe
/// with this tunnel `overhead`.
fn find_fault(
    connection: &Connection<'_>,
    address: IpAddr,
    is_wanted: impl Fn(&Host) -> bool,
    overhead: u32,
) -> Option<Cause> {
    // The test takes a moment, and most probes have nothing to do with the cluster.
    agent::status().ok()?.hosts.iter().find(|host| is_wanted(host))?;
    let status = agent::examine_hosts().ok()?;
    let host = status.hosts.iter().find(|host| is_wanted(host))?;

    let configurations = &connection.inventory.configurations;
    let overlays = Vec::from_iter(configurations.iter().filter_map(definitions::definition));
    let overlay = overlays.iter().find(|overlay| overlay.subnets.iter().any(|subnet| subnet.contains(&address)))?;
    let ports = Vec::from_iter(host.ports.iter().filter(|port| port.address.port() == overlay.port));

    let size = u32::from(connection.options.size.unwrap_or(SMALL_PROBE)) + overhead;
    let (kind, fault) = if host.down {
        (CauseKind::Link, None)
    } else if ports.is_empty() {
        return None;
    } else if ports.iter().all(|port| !port.open) {
        (CauseKind::Firewall, Some(Fault::BetweenHosts))
    } else if ports.iter().all(|port| port.path_mtu.is_some_and(|mtu| mtu < size)) {
        (CauseKind::Mtu, Some(Fault::BetweenHosts))
    } else {
        return None;
    };

    // A problem of the path names its overlay, whereas a host's problem does not.
    let vni = (!host.down).then_some(overlay.vni);
    let problems = list_problems(&status, configurations, Coverage::OnlyNetworks);
    let problem =
        problems.into_iter().find(|problem| problem.host.as_ref() == Some(&host.name) && problem.vni == vni)?;
    Some(Cause { fault, ..Cause::new(kind, problem.msg).with_advice(problem.details) })
}

/// Returns why this host may not know all containers of a client's overlays.
pub(super) fn find_missing_host(connection: &Connection<'_>, client: &KnownContainer) -> Option<Problem> {
    if !client.is_in_cni_overlay() {
        return None;
    }
    let Ok(status) = agent::status() else {
        let msg = "overlay-agent does not answer, so cnm cannot tell which containers the other hosts have";
        return Some(Problem::error(msg, "cnm status"));
    };
    let mut overlays = connection.inventory.configurations.clone();
    overlays.retain(|overlay| client.networks().any(|network| network.name == overlay.name));
    let mut problems = list_problems(&status, &overlays, Coverage::WholeHost);
    problems.retain(|problem| hides_containers(&status, problem));
    problems.into_iter().min_by_key(Problem::is_warning)
}

/// Whether a problem keeps another host's containers from being known: that host is silent, or has never been reached.
fn hides_containers(status: &Status, problem: &Problem) -> bool {
    match status.hosts.iter().find(|host| Some(&host.name) == problem.host.as_ref()) {
        _ if problem.vni.is_some() && problem.network.is_none() => false,
        // A host that is not down may have joined the overlay since its last heartbeat.
        Some(host) => !host.alive && problem.vni.is_none() && (problem.network.is_some() || !host.down),
        None => !problem.is_warning() && problem.host.is_some() && problem.host != status.name,
    }
}
