//! Says which replicas of a service get no connections because they are not ready, and what makes a replica ready.

use std::net::IpAddr;

use model::Readiness;
use packet_trace::{Report, Step, StepKind};
use system::message::{quote, short_list};

use super::ports::MAX_LISTED;
use crate::services::Replica;
use crate::trace::connection::Connection;
use crate::trace::remedy::{self, Correctable};
use crate::trace::service::TracedService;

/// Adds a step for the replicas that are left out, and a hint if no replica is ready. `resolved` are the addresses
/// that the client has got.
pub(crate) fn describe(connection: &Connection<'_>, traced: &TracedService, resolved: &[IpAddr], report: &mut Report) {
    let service = &traced.service;
    // Docker's own DNS server ignores readiness.
    let is_left_out = |replica: &&Replica| {
        !replica.gets_connections && !replica.addresses.iter().any(|address| resolved.contains(address))
    };
    let left_out = short_list(service.replicas.iter().filter(is_left_out), MAX_LISTED);
    if !left_out.is_empty() {
        let text = format!("replicas of {} that get no new connections: {left_out}", service.name);
        let position = report.steps.iter().take_while(|step| step.kind == StepKind::Name).count();
        report.steps.insert(position, Step::new(StepKind::Name, text));
    }

    let used = Vec::from_iter(service.replicas.iter().filter(|replica| replica.gets_connections));
    if let Some(advice) = used.first().and_then(|replica| advise(connection, replica)) {
        let list = short_list(used, MAX_LISTED);
        report.hints.push(format!("no replica of {} is ready, so connections go to {list}; {advice}", service.name));
    }
}

/// Advises how a replica becomes ready. `None` if it is.
pub(crate) fn advise(connection: &Connection<'_>, replica: &Replica) -> Option<String> {
    let name = &replica.name;
    let container = replica.addresses.iter().find_map(|address| connection.inventory.with_address(*address));
    let inspect = container.and_then(|one| remedy::engine_command(one, "inspect --format '{{json .State.Health}}'"));
    Some(match replica.readiness {
        Readiness::Ready => return None,
        Readiness::Drained => Correctable::Drained(replica).into(),
        Readiness::Starting => format!("wait until {name} passes its health check"),
        Readiness::Unhealthy => match inspect {
            Some(command) => format!("see why its health check fails with `{command}`"),
            None => format!("see why the health check of {name} fails"),
        },
        Readiness::Stopping => "start another replica".into(),
        Readiness::Paused => match container {
            Some(container) => Correctable::Paused(container).into(),
            None => format!("unpause {} on {}", quote(name), replica.host_name().unwrap_or("this host")),
        },
    })
}
