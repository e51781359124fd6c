//! Follows a connection to a virtual address, which the client's own network namespace translates to a replica's.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use model::{Family, virtual_name};
use packet_trace::{Cause, CauseKind, Protocol, Report, Source, Step, StepKind, Translator};
use system::message::short_list;

use crate::services::Replica;
use crate::trace::causes::ports::MAX_LISTED;
use crate::trace::causes::{cluster, connect_to, describe_membership, format_target, readiness};
use crate::trace::inventory::{KnownContainer, State};
use crate::trace::prober::Prober;
use crate::trace::remedy::Correctable;
use crate::trace::service::{self, TracedService};

/// The maximum number of replicas that are probed at their own addresses.
const MAX_PROBED_REPLICAS: usize = 16;

/// Probes a virtual address that the client has resolved.
pub(crate) fn probe(prober: &Prober<'_>, traced: &TracedService, address: IpAddr) -> Result<Report, Error> {
    let destination = SocketAddr::new(address, prober.options.to.port);
    let mut report = prober.probe_with(&prober.source, destination, prober.options.to.protocol, Translator::Client)?;
    let target = report.redirection.unwrap_or(destination);
    let chosen = traced.replica_at(target.ip());
    if let Some(replica) = chosen
        && let Some(step) = report.steps.iter_mut().find(|step| step.kind == StepKind::Redirection)
    {
        let target = format_target(&target.ip().to_string(), target.port());
        *step = Step::new(StepKind::Redirection, format!("load-balanced to the replica {replica} at {target}"));
    }

    if let Some(cause) = explain_translation(prober, traced, address, &report)? {
        report.cause = Some(cause);
    } else {
        super::explain(prober, target, &mut report)?;
        if let Some(replica) = chosen {
            report = probe_other_replicas(prober, traced, (replica, target), report)?;
        }
    }

    let text = format!("{address} is the virtual address of {}", traced.describe());
    report.steps.insert(0, Step::new(StepKind::Name, text));
    Ok(report)
}

/// Explains a probe that is lost because the service has no replica, or the client's rule or route is wrong.
fn explain_translation(
    prober: &Prober<'_>,
    traced: &TracedService,
    address: IpAddr,
    report: &Report,
) -> Result<Option<Cause>, Error> {
    let (Some(client), Some(cause)) = (prober.isolated_client(), &report.cause) else { return Ok(None) };
    // The container's own firewall has dropped the probe.
    if cause.rule.as_ref().is_some_and(|rule| rule.refusal.program() != Some("cnm")) {
        return Ok(None);
    }
    let detail = Some(cause.detail.as_ref().unwrap_or(&cause.text).clone());
    let restate = |kind, text: String| Cause { detail: detail.clone(), ..Cause::new(kind, text) };

    let family = Family::of(address);
    let service = &traced.service.name;
    let target = report.redirection.map(|target| target.ip());
    if target.is_none() && traced.service.replicas.is_empty() {
        return Ok(Some(Cause { detail, ..explain_missing_replica(prober, client, traced)? }));
    }
    if target.is_none() && traced.used_replicas(family).next().is_none() {
        let family = if family.is_v6() { "IPv6" } else { "IPv4" };
        let text = format!("{} has no replica that gets connections and has an {family} address", traced.describe());
        let advice = connect_to(virtual_name(service), prober.options.to.port);
        return Ok(Some(restate(CauseKind::Server, text).with_advice(advice)));
    }

    let has_route = client.open()?.route_to(address)?.is_some_and(|route| route.gateway.is_none());
    let (kind, fault) = match target {
        _ if !has_route => (CauseKind::Routing, "has lost the route to".to_owned()),
        None => (CauseKind::Firewall, "has lost the rule for".to_owned()),
        Some(target) if traced.replica_at(target).is_none() => {
            (CauseKind::Firewall, format!("still uses {target}, which is no replica, for"))
        }
        Some(_) => return Ok(None),
    };
    let text = format!("{} {fault} the virtual address of {service}", client.name);
    Ok(prober.find_difference(client).map(|difference| restate(kind, text).with_advice(difference.remedy)))
}

fn explain_missing_replica(
    prober: &Prober<'_>,
    client: &KnownContainer,
    traced: &TracedService,
) -> Result<Cause, Error> {
    let name = &traced.service.name;
    let text = format!("{} has no replica", traced.describe());
    if find_stopped_replica(prober, client, name).is_none() {
        let other = service::find_by_name(prober, name)?;
        if let Some(other) = other.filter(|other| client.networks().all(|network| network.name != other.network)) {
            let text = format!("{text}; {} is not in the network {}, which has one", client.name, other.network);
            let advice = Correctable::OutsideOfNames(prober.inventory, client, &other.network);
            return Ok(Cause::new(CauseKind::Name, text).with_advice(advice));
        }
        if let Some(problem) = cluster::find_missing_host(prober, client) {
            let text = format!("{text} that this host knows, but {}", problem.msg);
            return Ok(Cause::new(CauseKind::Unknown, text).with_advice(problem.details));
        }
    }
    Ok(Cause::new(CauseKind::Server, text).with_advice(advise_replica(prober, client, &traced.network, name)))
}

/// Probes the replicas other than the `chosen` one at their own addresses, because the client's next connection may go
/// to any of them. Returns the report of the first replica that fails, or else the `report` of the chosen one.
fn probe_other_replicas(
    prober: &Prober<'_>,
    traced: &TracedService,
    (chosen, target): (&Replica, SocketAddr),
    mut report: Report,
) -> Result<Report, Error> {
    let (mut failed, mut working) = if report.cause.is_some() { (Some(chosen), None) } else { (None, Some(chosen)) };

    let mut skipped = Vec::new();
    let others = traced.used_replicas(Family::of(target.ip())).filter(|(_, address)| *address != target.ip());
    for (count, (replica, address)) in others.enumerate() {
        // After a failure, further probes only show whether another replica could take over.
        if report.cause.as_ref().is_some_and(|cause| working.is_some() || !cause.is_at_server()) {
            break;
        }
        // A UDP server on another host need not answer, so only a known fault of the path counts.
        let is_remote_udp = !replica.is_local && prober.options.to.protocol == Protocol::Udp;
        if count >= MAX_PROBED_REPLICAS
            || is_remote_udp && cluster::explain_path(&prober.inventory.cluster, address).is_none()
        {
            skipped.push((replica, address));
            continue;
        }

        let mut other = super::probe(prober, SocketAddr::new(address, target.port()))?;
        if other.cause.is_none() {
            working = Some(replica);
            report = report.with_caveats_of(other);
        } else if failed.is_none() {
            let text = format!("the replica {chosen} answers, but other connections go to {replica}");
            other.steps.insert(0, Step::new(StepKind::Name, text));
            failed = Some(replica);
            report = other;
        }
    }

    if let (Some(failed), Some(cause)) = (failed, report.cause.as_mut().filter(|cause| cause.is_at_server())) {
        cause.text += &format!("; the service {} sends connections to {failed}", traced.service.name);
        let takeover = working.map(|working| advise_takeover(prober, failed, working));
        cause.advice = takeover.or(cause.advice.take());
        if cause.advice.is_none() && target.port() != 0 {
            cause.advice = Some(format!("let {} accept connections on port {}", failed.name, target.port()));
        }
    } else if let (None, Some((_, address))) = (failed, skipped.first()) {
        let command = prober.options.command_for(&address.to_string());
        report.caveats.push(format!("not all replicas were probed; for the next one, run: {command}"));
        let replicas = short_list(skipped.iter().map(|(replica, _)| replica), MAX_LISTED);
        report.blind.push(format!("the replicas {replicas}, which also get connections"));
    }
    Ok(report)
}

/// Advises how the `working` replica gets the connections of the `failed` one, which has the same readiness.
fn advise_takeover(prober: &Prober<'_>, failed: &Replica, working: &Replica) -> String {
    readiness::advise(prober, working).unwrap_or_else(|| {
        format!(
            "{}, so that the other replicas get them until it restarts; a health check does that for good",
            Correctable::FailingReplica(failed).remedy()
        )
    })
}

/// Explains why a client that has not resolved a service's virtual address cannot use it.
pub(crate) fn explain_unresolved(prober: &Prober<'_>, traced: &TracedService) -> Cause {
    let subject = format!("{} is the virtual address of {}", prober.options.to.name, traced.describe());
    if matches!(prober.source, Source::Elsewhere { .. }) {
        let text = format!("{subject}, which only the client's own container can translate");
        return Cause::new(CauseKind::Unknown, text)
            .with_advice("if the client is a container, run the trace on its host");
    }
    let Some(client) = prober.isolated_client() else {
        let text = format!("{subject}, which works only in containers, not on the host");
        let replicas = Family::BOTH.into_iter().flat_map(|family| traced.used_replicas(family));
        let nearest = replicas.min_by_key(|(replica, _)| !replica.is_local);
        let advice = nearest.map(|(_, address)| connect_to(address, prober.options.to.port));
        return Cause { advice, ..Cause::new(CauseKind::Routing, text) };
    };

    let connect = connect_to(virtual_name(&traced.service.name), prober.options.to.port);
    if client.networks().any(|network| network.name == traced.network) {
        let text = format!("{subject}, but {} has never resolved it, and so has no rule for it", client.name);
        return Cause::new(CauseKind::Routing, text).with_advice(connect);
    }
    let text = format!("{subject}, and {}", describe_membership(client));
    Cause::new(CauseKind::Routing, text)
        .with_advice(Correctable::OutsideOfNames(prober.inventory, client, &traced.network).remedy().and_then(&connect))
}

/// Advises how the service `name` gets a replica in a `network` of the client.
pub(super) fn advise_replica(prober: &Prober<'_>, client: &KnownContainer, network: &str, name: &str) -> String {
    match find_stopped_replica(prober, client, name) {
        Some(container) => Correctable::Stopped(container).into(),
        None => format!("start a container with the alias {name} in the network {network}"),
    }
}

/// Finds a stopped container of this host that would have the `name` in a network of the client.
pub(super) fn find_stopped_replica<'a>(
    prober: &Prober<'a>,
    client: &KnownContainer,
    name: &str,
) -> Option<&'a KnownContainer> {
    let mut stopped = prober.inventory.containers.iter().filter(|container| container.state == State::Stopped);
    stopped.find(|container| container.is_called(name) && client.shares_network_with(container))
}
