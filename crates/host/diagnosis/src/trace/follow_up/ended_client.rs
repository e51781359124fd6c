//! Examines the connection of a client that has crashed, and so cannot send a probe.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cni_protocol::{Code, Error};
use packet_trace::{Cause, CauseKind, Report, Source, Step, StepKind};

use super::proxy;
use crate::trace::causes::resolvers::FailedLookup;
use crate::trace::causes::{Failure, LossFacts, allow_lists, isolation, names, ports};
use crate::trace::inventory::known::Isolation;
use crate::trace::inventory::{Engine, KnownContainer};
use crate::trace::prober::Prober;
use crate::trace::remedy;
use crate::trace::target::HOST;

/// Returns what would stop the connection if the client ran.
///
/// # Errors
/// That the client does not run, if no such cause is found or the user has stopped it.
pub(crate) fn examine(prober: &Prober<'_>, client: &KnownContainer) -> Result<Report, Error> {
    let state = format!("{} {}", client.name, client.describe_stop());
    let cause = if client.has_crashed() { find_cause(prober, client)? } else { None };
    let Some(cause) = cause else {
        return Err(
            Error::new(Code::UnknownContainer, format!("container {state}")).with_details(remedy::start(client))
        );
    };
    let step = Step::new(StepKind::Start, format!("{state}, so cnm compares its settings with the server's"));
    Ok(Report { steps: vec![step], ..Report::without_probe(cause) })
}

fn find_cause(prober: &Prober<'_>, client: &KnownContainer) -> Result<Option<Cause>, Error> {
    let name = &prober.options.to.name;
    let address =
        if name.eq_ignore_ascii_case("localhost") { Some(Ipv4Addr::LOCALHOST.into()) } else { name.parse().ok() };
    if let Some(address) = address {
        return explain_address(prober, client, address)
            .map_or_else(|| examine_server(prober, address), |cause| Ok(Some(cause)));
    }
    let is_given_by_podman = client.engine == Engine::Podman && name.ends_with(".internal");
    if is_given_by_podman || name == HOST || client.extra_hosts.iter().any(|host| host.eq_ignore_ascii_case(name)) {
        return Ok(None);
    }

    if let Some(cause) = names::explain(&FailedLookup::without_queries(prober), client) {
        return Ok(Some(cause));
    }
    let Some(server) = names::find_container(prober, client) else {
        let is_public = name.contains('.') && !name.ends_with(".internal");
        return Ok(if is_public { allow_lists::explain_name(prober, client) } else { None });
    };
    let address = server.addresses.iter().min_by_key(|address| address.is_ipv6());
    address.map_or(Ok(None), |address| examine_server(prober, *address))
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

/// Probes a container from the host, and returns only what is wrong with the server itself.
fn examine_server(prober: &Prober<'_>, address: IpAddr) -> Result<Option<Cause>, Error> {
    if prober.inventory.with_address(address).is_none() {
        return Ok(None);
    }
    let destination = SocketAddr::new(address, prober.options.to.port);
    let mut report = prober.probe(&Source::Host(None), destination)?;
    proxy::examine_receiver(prober, destination, &mut report)?;
    prober.restate(destination, &mut report)?;
    Ok(report.cause.filter(|cause| cause.kind == CauseKind::Server))
}
