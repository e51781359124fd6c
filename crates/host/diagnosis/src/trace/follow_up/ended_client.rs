//! Examines the connection of a client that has crashed, and so cannot send a probe.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cni_protocol::{Code, Error};
use packet_trace::{Cause, CauseKind, Report, Source, Step, StepKind};

use super::proxy;
use crate::trace::causes::resolvers::FailedLookup;
use crate::trace::causes::{Failure, LossFacts, allow_lists, cluster, isolation, names, ports};
use crate::trace::inventory::cluster::KnownOverlay;
use crate::trace::inventory::known::Isolation;
use crate::trace::inventory::{Engine, KnownContainer, State};
use crate::trace::prober::Prober;
use crate::trace::remedy;
use crate::trace::target::HOST;

/// Returns what would stop the connection if the client ran.
///
/// # Errors
/// That the client does not run, if no such cause is found or the user has stopped it.
pub(crate) fn examine(prober: &Prober<'_>, client: &KnownContainer) -> Result<Report, Error> {
    let state = format!("{} {}", client.name, client.describe_stop());
    let report = if client.has_crashed() { compare(prober, client)? } else { Report::default() };
    if report.cause.is_none() {
        return Err(
            Error::new(Code::UnknownContainer, format!("container {state}")).with_details(remedy::start(client))
        );
    }
    let step = Step::new(StepKind::Start, format!("{state}, so cnm compares its settings with the server's"));
    Ok(Report { steps: vec![step], cause: report.cause, departure: report.departure, ..Report::default() })
}

fn without_probe(cause: Option<Cause>) -> Report {
    Report { cause, ..Report::default() }
}

fn compare(prober: &Prober<'_>, client: &KnownContainer) -> Result<Report, Error> {
    let name = &prober.options.to.name;
    let address =
        if name.eq_ignore_ascii_case("localhost") { Some(Ipv4Addr::LOCALHOST.into()) } else { name.parse().ok() };
    if let Some(address) = address {
        return match explain_address(prober, client, address) {
            None => examine_server(prober, address),
            cause => Ok(without_probe(cause)),
        };
    }
    let is_given_by_podman = client.engine == Engine::Podman && name.ends_with(".internal");
    if is_given_by_podman || name == HOST || client.extra_hosts.iter().any(|host| host.eq_ignore_ascii_case(name)) {
        return Ok(Report::default());
    }

    let local = names::find_container(prober, client);
    let is_usable = |server: &KnownContainer| {
        server.state != State::Stopped && client.networks_shared_with(server).next().is_some()
    };
    if !local.is_some_and(is_usable)
        && let Some(report) = examine_overlays(prober, client)?
    {
        return Ok(report);
    }
    if let Some(cause) = names::explain(&FailedLookup::without_queries(prober), client) {
        return Ok(Report::without_probe(cause));
    }
    match local.into_iter().flat_map(|server| &server.addresses).min_by_key(|address| address.is_ipv6()) {
        Some(address) => examine_server(prober, *address),
        None if name.contains('.') && !name.ends_with(".internal") => {
            Ok(without_probe(allow_lists::explain_name(prober, client)))
        }
        None => Ok(Report::default()),
    }
}

/// Examines a server that is, or may be, on another host of the client's overlays. `None` if it is on none of them.
fn examine_overlays(prober: &Prober<'_>, client: &KnownContainer) -> Result<Option<Report>, Error> {
    let facts = &*prober.inventory.cluster;
    let name = &prober.options.to.name;
    let mut servers = facts.containers_called(name).into_iter().filter(|server| client.is_in_overlay(server.network));
    if let Some(address) = servers.find_map(|server| server.endpoint.addresses.first()) {
        return examine_server(prober, *address).map(Some);
    }

    let is_unknown = |overlay: &&KnownOverlay| {
        client.is_in_overlay(&overlay.name) && !facts.is_joined(overlay) && facts.has_other_host(overlay)
    };
    let (Some(overlay), false) = (facts.overlays.iter().find(is_unknown), name.contains('.')) else { return Ok(None) };
    let cause = cluster::explain_idle_overlay(facts, overlay).unwrap_or_else(|| {
        let text = format!("this host knows the names of {} only while it has a container there", overlay.name);
        Cause::new(CauseKind::Unknown, text)
            .with_advice("start a container in that network that keeps running, and trace again")
    });
    Ok(Some(Report::without_probe(cause)))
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
        client.internal_network()?;
        let is_inside = client.networks().any(|network| network.subnet_with(address).is_some());
        return if is_inside { None } else { isolation::explain_way_out(&failure, client) };
    };
    let network = &server.attachment_with(address)?.network;
    if network.isolation() != Isolation::Closed {
        return None;
    }
    isolation::explain_containers(&failure, client, server, network)
}

/// Probes a container from the host, and keeps only a cause that does not depend on the client.
fn examine_server(prober: &Prober<'_>, address: IpAddr) -> Result<Report, Error> {
    if prober.inventory.with_address(address).is_none() {
        let fault = cluster::explain_path(&prober.inventory.cluster, address);
        if fault.is_some() || prober.inventory.cluster.container_at(address).is_none() {
            return Ok(without_probe(fault));
        }
    }
    let destination = SocketAddr::new(address, prober.options.to.port);
    let mut report = prober.probe(&Source::Host(None), destination)?;
    proxy::examine_receiver(prober, destination, &mut report)?;
    prober.restate(destination, &mut report)?;
    let is_tunnelled = report.departure.is_some_and(|departure| departure.tunnel_peer.is_some());
    report
        .cause
        .take_if(|cause| !(cause.kind == CauseKind::Server || cause.kind == CauseKind::Refused && is_tunnelled));
    Ok(report)
}
