//! Probes all addresses of the server's name, because a client may use any of them, and combines the results.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use packet_trace::{Cause, CauseKind, Protocol, Report, Source, Step, StepKind};
use system::message::short_list;

use super::follow_up;
use super::prober::Prober;
use super::server::{self, Server};
use super::service::TracedService;

/// The maximum number of a name's addresses that are probed.
const MAX_PROBED_ADDRESSES: usize = 16;

/// The service, host or container to which an address belongs. Two addresses with one owner lead to the same server.
#[derive(PartialEq, Eq)]
enum Owner<'a> {
    /// The service whose virtual address it is.
    Service,
    ThisHost,
    /// A container of this host, by the inode of its network namespace.
    Container(Option<u64>),
    /// A container of another host, by that host's name and its own first name.
    RemoteContainer(&'a str, Option<&'a String>),
    Machine(IpAddr),
}

/// The probes to a name's addresses, in the order in which a client tries them.
#[derive(Default)]
struct Results {
    reached: Vec<(IpAddr, Report)>,
    failed: Vec<(IpAddr, Report)>,
    /// The failed addresses that a client tries before any that works.
    failed_first: Vec<IpAddr>,
    not_probed: Vec<IpAddr>,
}

/// Probes the server's addresses, and returns one report for all:
///
/// - A client tries the next address after a refusal, but waits for one that is silent. So a silent address is the
///   verdict if it comes first, or if it belongs to another replica.
/// - Otherwise one address that works is enough, and the report's caveats name those that fail or were not probed.
///
/// `service` is the service whose virtual address the server's addresses are.
pub(super) fn probe_server(
    prober: &Prober<'_>,
    server: &Server,
    service: Option<&TracedService>,
) -> Result<Report, Error> {
    let Results { reached, mut failed, failed_first, not_probed } = probe_all(prober, server, service)?;
    let working = Vec::from_iter(reached.iter().map(|(address, _)| *address));
    let Some(mut report) = reached.into_iter().map(|(_, report)| report).reduce(Report::with_caveats_of) else {
        return Ok(failed.swap_remove(0).1);
    };

    let name = &prober.options.to.name;
    for (address, mut failure) in failed {
        let Some(cause) = &failure.cause else { continue };
        let owner = find_owner(prober, service, address);
        let is_same_server = working.iter().any(|other| find_owner(prober, service, *other) == owner);
        let is_replica = matches!(owner, Owner::Container(_) | Owner::RemoteContainer(..));
        if is_replica && !is_same_server && !failure.is_reset && !is_inconclusive(prober, cause) {
            let text = format!("{} answers, but clients of {name} also use {address}", working[0]);
            failure.steps.insert(0, Step::new(StepKind::Name, text));
            return Ok(failure);
        }

        let outcome = if cause.kind == CauseKind::Unknown { "may fail" } else { "fails" };
        report.hints.push(format!("a client that tries only {address} {outcome}: {}", cause.text));
        // Many servers work in only one address family. That matters if the client tries the other one first.
        let is_other_family = is_same_server && cause.is_at_server()
            || owner == Owner::Machine(address) && working.iter().all(|other| other.is_ipv4() != address.is_ipv4());
        let is_preferred = server.preferred.contains(&address);
        let order = if is_preferred { ", and which the client tries first" } else { "" };
        if !is_other_family || failed_first.contains(&address) || is_preferred {
            let command = prober.options.command_for(&address.to_string());
            let caveat = format!("{name} also has the address {address}, which {outcome}{order}; see: {command}");
            report.caveats.push(caveat);
        }
    }

    if let Some(first) = not_probed.first() {
        let command = prober.options.command_for(&first.to_string());
        report.caveats.push(format!("not all addresses of {name} were probed; for the next one, run: {command}"));
        report.blind.push(format!("{}, which a client may try first", short_list(not_probed, MAX_PROBED_ADDRESSES)));
    }
    if report.departure.is_some_and(|departure| departure.tunnel_peer.is_some()) {
        report.blind.push("the server's host, whose kernel also answers for a paused container".into());
    }
    Ok(report)
}

/// Probes at least one address. Stops at the first that is neither reached nor refused, because each such probe may
/// take seconds.
fn probe_all(prober: &Prober<'_>, server: &Server, service: Option<&TracedService>) -> Result<Results, Error> {
    let mut addresses = server::rank_addresses(prober, server)?;
    // If no name was looked up, all addresses lead to the same server, so the best one is enough.
    if server.name_source.is_none() {
        addresses.truncate(1);
    }

    let mut results = Results::default();
    let mut has_lost_probe = false;
    for (index, address) in addresses.into_iter().enumerate() {
        // A probe with another machine's source address must not leave this host.
        let would_be_forged = matches!(prober.source, Source::Elsewhere { .. })
            && !prober.is_host_address(address)
            && prober.inventory.with_address(address).is_none();
        if has_lost_probe || would_be_forged || index >= MAX_PROBED_ADDRESSES {
            results.not_probed.push(address);
            continue;
        }

        let report = match service {
            Some(service) => follow_up::virtual_address::probe(prober, service, address)?,
            None => follow_up::probe(prober, SocketAddr::new(address, prober.options.to.port))?,
        };
        let Some(cause) = &report.cause else {
            results.reached.push((address, report));
            continue;
        };
        // A client tries its next address only after a TCP reset.
        has_lost_probe = if results.reached.is_empty() { !report.is_reset } else { !cause.is_at_server() };
        if results.reached.is_empty() {
            results.failed_first.push(address);
        }
        results.failed.push((address, report));
    }
    Ok(results)
}

/// Whether a UDP probe has got no reply, which a working server need not send.
fn is_inconclusive(prober: &Prober<'_>, cause: &Cause) -> bool {
    cause.kind == CauseKind::Unknown && prober.options.to.protocol == Protocol::Udp
}

fn find_owner<'a>(prober: &Prober<'a>, service: Option<&TracedService>, address: IpAddr) -> Owner<'a> {
    if service.is_some() {
        Owner::Service
    } else if let Some(container) = prober.inventory.with_address(address) {
        Owner::Container(container.inode)
    } else if prober.is_host_address(address) {
        Owner::ThisHost
    } else if let Some(container) = prober.inventory.cluster.container_at(address) {
        Owner::RemoteContainer(container.host, container.endpoint.names.first())
    } else {
        Owner::Machine(address)
    }
}
