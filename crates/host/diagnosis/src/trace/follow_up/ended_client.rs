//! Examines the connection of a client that has crashed, and so cannot send a probe.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cni_protocol::{Code, Error};
use packet_trace::{Cause, CauseKind, Report, Source, Step, StepKind};

use super::ended_lookup::{self, Expected};
use super::proxy;
use crate::trace::causes::{Failure, LossFacts, cluster, isolation, ports, remote_containers, resolved_names};
use crate::trace::inventory::KnownContainer;
use crate::trace::inventory::known::Isolation;
use crate::trace::prober::Prober;
use crate::trace::remedy::Correctable;

/// The maximum number of a name's containers that are examined.
const MAX_EXAMINED_SERVERS: usize = 16;

/// Returns what would stop the connection if the client ran.
///
/// # Errors
/// That the client does not run, if no such cause is found or the user has stopped it.
pub(crate) fn examine(prober: &Prober<'_>, client: &KnownContainer) -> Result<Report, Error> {
    let state = format!("{} {}", client.name, client.describe_stop());
    let report = if client.has_crashed() { compare(prober, client)? } else { Report::default() };
    if report.cause.is_none() {
        return Err(
            Error::new(Code::UnknownContainer, format!("container {state}")).with_details(Correctable::Stopped(client))
        );
    }
    let step = Step::new(StepKind::Start, format!("{state}, so cnm compares its settings with the server's"));
    Ok(Report { steps: vec![step], cause: report.cause, departure: report.departure, ..Report::default() })
}

fn compare(prober: &Prober<'_>, client: &KnownContainer) -> Result<Report, Error> {
    let name = &prober.options.to.name;
    let address =
        if name.eq_ignore_ascii_case("localhost") { Some(Ipv4Addr::LOCALHOST.into()) } else { name.parse().ok() };
    let addresses = match address {
        Some(address) => vec![address],
        None => match ended_lookup::look_up(prober, client)? {
            Expected::Addresses(addresses) => addresses,
            Expected::Failure(cause) => return Ok(Report::without_probe(cause)),
        },
    };

    for &address in addresses.iter().take(MAX_EXAMINED_SERVERS) {
        let report = match explain_address(prober, client, address) {
            None => examine_server(prober, address)?,
            cause => Report::without_probe(cause),
        };
        if report.cause.is_some() {
            return Ok(report);
        }
    }

    // The client may have crashed because the name led to another Compose project's server.
    let mut report = Report::default();
    if address.is_none() {
        resolved_names::check_projects(prober, &addresses, &mut report);
    }
    Ok(Report::without_probe(report.caveats.pop().map(|caveat| Cause::new(CauseKind::Unknown, caveat))))
}

/// Explains an address that the client's networks do not lead to.
fn explain_address(prober: &Prober<'_>, client: &KnownContainer, address: IpAddr) -> Option<Cause> {
    if client.uses_host_network || client.netns_owner.is_some() {
        return None;
    }
    let kind = if address.is_loopback() { CauseKind::Server } else { CauseKind::Option };
    let failure = Failure {
        connection: prober,
        destination: SocketAddr::new(address, prober.options.to.port),
        report: &Report::default(),
        cause: &Cause::new(kind, "no probe was sent"),
        facts: &LossFacts::default(),
    };
    if address.is_loopback() {
        return Some(ports::explain_localhost(&failure, client));
    }
    let Some(server) = prober.inventory.with_address(address) else {
        if let Some(cause) = remote_containers::explain(&failure) {
            return Some(cause);
        }
        client.internal_network()?;
        let is_inside = client.networks().any(|network| network.subnet_with(address).is_some());
        return if is_inside { None } else { isolation::explain_way_out(&failure, client) };
    };
    let network = &server.attachment_with(address)?.network;
    if network.isolation() != Isolation::Closed && !network.isolates_containers {
        return None;
    }
    isolation::explain_containers(&failure, client, server, network)
}

/// Probes a container from the host, and keeps only a cause that does not depend on the client.
fn examine_server(prober: &Prober<'_>, address: IpAddr) -> Result<Report, Error> {
    if prober.inventory.with_address(address).is_none() {
        let fault = cluster::explain_path(&prober.inventory.cluster, address);
        if fault.is_some() || prober.inventory.cluster.container_at(address).is_none() {
            return Ok(Report::without_probe(fault));
        }
    }
    let destination = SocketAddr::new(address, prober.options.to.port);
    let mut report = prober.probe(&Source::Host(None), destination)?;
    proxy::examine_receiver(prober, destination, &mut report)?;
    prober.restate(destination, &mut report)?;
    let is_tunnelled = report.departure.is_some_and(|departure| departure.tunnel_peer.is_some());
    report.cause.take_if(|cause| !cause.is_at_server() || cause.kind == CauseKind::Refused && !is_tunnelled);
    Ok(report)
}
