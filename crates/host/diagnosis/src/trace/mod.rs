//! `cnm trace FROM TO`, as in `cnm trace web db:5432`.
//!
//! 1. `inventory` records the facts about the host, its containers and networks, and its cluster.
//! 2. `client` and `server` resolve the two arguments. `service` finds the replicas behind a name or a virtual
//!    address.
//! 3. `addresses` has the crate `packet_trace` send a probe to each address, which says where the kernel has lost it.
//! 4. `causes` explains that loss by the user's networks, containers and published ports, with a `remedy`.
//! 5. `follow_up` sends further probes to DNS servers, to replicas and behind proxies.

pub(crate) mod aardvark;
mod addresses;
mod causes;
mod client;
mod connection;
mod continuation;
mod follow_up;
mod inventory;
mod prober;
mod remedy;
mod server;
mod service;
mod target;

use cni_protocol::{Code, Error};
use networks::store::snapshot::HostSnapshot;
use packet_trace::{Cause, CauseKind, Namespace, Report, Source, Step, StepKind};

use self::addresses::probe_server;
use self::connection::Connection;
pub use self::connection::TraceOptions;
pub use self::continuation::Continuation;
use self::inventory::{Inventory, KnownContainer, State};
use self::prober::Prober;
pub use self::remedy::Correctable;
use self::server::{Resolved, Server};
use self::service::AddressUse;
pub use self::target::Target;

/// Traces a connection from the client to the server that `options` names.
///
/// # Errors
/// If the client or the server does not exist, or the kernel cannot trace. A connection that fails is no error.
pub fn trace(snapshot: &HostSnapshot<'_>, options: &TraceOptions) -> Result<(Report, Option<Continuation>), Error> {
    let runtime = snapshot.runtime;
    let host = Namespace::host()?;
    let inventory = Inventory::read(snapshot, &host, [&options.from, &options.to.name])?;
    let (source, client) = client::find(&inventory, options)?;
    let prober =
        Prober { connection: Connection { inventory: &inventory, options, source, client }, runtime, host: &host };
    let mut report = trace_any_client(&prober)?;
    if report.cause.is_some() {
        report.caveats.clear();
    }
    let continuation = continuation::find(&prober, &report);
    Ok((report, continuation))
}

fn trace_any_client(prober: &Prober<'_>) -> Result<Report, Error> {
    if let Some(client) = prober.client.filter(|client| client.state == State::Stopped) {
        return Err(stopped_client_error(client));
    }

    let report = trace_running_client(prober);
    // A client that exits during the trace would look like a fault of its links or its DNS server.
    let has_reached = report.as_ref().is_ok_and(|report| report.cause.is_none());
    let Some(client) = prober.client.filter(|client| !has_reached && client.has_ended()) else { return report };
    Err(stopped_client_error(&client.clone().into_ended()))
}

fn stopped_client_error(client: &KnownContainer) -> Error {
    let msg = format!("container {} {}", client.name, client.describe_stop());
    Error::new(Code::UnknownContainer, msg).with_details(Correctable::Stopped(client))
}

fn trace_running_client(prober: &Prober<'_>) -> Result<Report, Error> {
    let lost_netns = prober.client.and_then(causes::explain_lost_netns);
    let server = match server::find(prober)? {
        Resolved::Server(server) => server,
        Resolved::NameFailure(cause) if lost_netns.is_none() => {
            return Ok(probe_without_name(prober, cause));
        }
        Resolved::NameFailure(cause) | Resolved::Failure(cause) => {
            return Ok(Report::without_probe(lost_netns.unwrap_or(cause)));
        }
    };
    let address_use = server.addresses.first().map(|address| service::find_by_virtual_address(prober, *address));
    let mut report = match address_use.transpose()?.flatten() {
        Some(AddressUse::Resolved(service)) => {
            let mut report = probe_server(prober, &server, Some(&service))?;
            causes::readiness::describe(prober, &service, &server.addresses, &mut report);
            let replicas =
                Vec::from_iter(service.service.replicas.iter().flat_map(|replica| replica.addresses.clone()));
            causes::resolved_names::check_projects(prober, &replicas, &mut report);
            report
        }
        Some(AddressUse::Unresolved(service)) => {
            Report::without_probe(follow_up::virtual_address::explain_unresolved(prober, &service))
        }
        None => probe_real_addresses(prober, &server)?,
    };
    if let Some(text) = server.describe_lookup(&prober.options.to.name) {
        report.steps.insert(0, Step::new(StepKind::Name, text));
    }
    if report.cause.is_some() && lost_netns.is_some() {
        report.cause = lost_netns;
    }
    if report.cause.is_none() {
        examine_start(prober, &mut report);
        report.caveats.extend(server.caveat);
    }
    report.hints.extend(server.hints);
    Ok(report)
}

/// Completes the report of a probe that has got through, if it has not begun where the real connection begins.
fn examine_start(prober: &Prober<'_>, report: &mut Report) {
    if prober.inventory.host.is_rootless && !matches!(prober.source, Source::Container(..)) {
        report.caveats.push(format!(
            "the probe has begun in rootless podman's namespace, so this trace has not seen the real host's firewall; \
             to see it, run as root: {}",
            prober.options.command_for(&prober.options.to.name)
        ));
    } else {
        causes::cluster::examine_arrival(prober, report);
    }
}

/// Returns the report for a name that does not resolve, with `name_cause` as its verdict. If a container of this host
/// has the name, the report also has the path to that container's address.
fn probe_without_name(prober: &Prober<'_>, name_cause: Cause) -> Report {
    let name = &prober.options.to.name;
    let Some(server) = server::find_by_container_name(prober) else { return Report::without_probe(name_cause) };
    let mut report = match probe_server(prober, &server, None) {
        Ok(report) => report,
        Err(error) => {
            let blind = vec![format!("the path to the container {name}, because {}", error.msg)];
            return Report { blind, ..Report::without_probe(name_cause) };
        }
    };

    let outcome = if name_cause.kind == CauseKind::Unknown { "may not" } else { "does not" };
    let text = format!("{name} {outcome} resolve, so the probe goes to the address of that container");
    report.steps.insert(0, Step::new(StepKind::Name, text));
    if let Some(path_cause) = report.cause.replace(name_cause) {
        report.hints.push(format!("the probe to the address has not got through either: {}", path_cause.text));
    }
    report
}

/// Probes a server without a virtual address, and compares the addresses of its name with the name's containers.
fn probe_real_addresses(prober: &Prober<'_>, server: &Server) -> Result<Report, Error> {
    let mut report = probe_server(prober, server, None)?;
    let (Some(source), Some(address)) = (&server.name_source, server.addresses.first()) else { return Ok(report) };
    causes::resolved_names::check_addresses(prober, source, &server.addresses, &mut report);
    causes::resolved_names::check_projects(prober, &server.addresses, &mut report);
    if let Some(service) = service::find_by_response(prober, &prober.options.to.name, *address)? {
        causes::readiness::describe(prober, &service, &server.addresses, &mut report);
    }
    Ok(report)
}
