//! Follows the health of Docker's containers.

use std::convert::Infallible;
use std::io;
use std::thread;
use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::engine_id;
use cni_runtime::runtime::Runtime;
use docker_driver::events::{self, ContainerChange, Events, Pings};
use model::Readiness;
use networks::store::docker::DOCKERS_PORTS;

use super::containers::Containers;

/// The pause between two looks for a running dockerd with containers in cnm's networks.
const CONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// The pause while dockerd is stopped, starts or shuts down.
const STOPPED_INTERVAL: Duration = Duration::from_secs(1);

/// Docker's containers, each with its stop signals.
type DockerContainers<'a> = Containers<'a, [i32; 2]>;

/// Follows Docker whenever it has containers in cnm's networks.
pub(super) fn follow(runtime: &Runtime) -> Infallible {
    let mut containers = DockerContainers::new(runtime, "Docker", container_id);
    loop {
        containers.refresh();
        let pause = if containers.by_id.is_empty() {
            containers.report(None);
            CONNECT_INTERVAL
        } else {
            if let Err(error) = follow_daemon(runtime, &mut containers) {
                containers.report(Some(error.msg));
            }
            STOPPED_INTERVAL
        };
        #[expect(clippy::disallowed_methods, reason = "no event reports a new saved result or the start of dockerd")]
        thread::sleep(pause);
    }
}

/// Returns Docker's id of an attachment's container. The driver saves the id together with Docker's ports, after it has
/// saved the container's first health.
fn container_id(saved: &SavedResult) -> Option<&str> {
    if saved.capabilities.contains_key(DOCKERS_PORTS) { engine_id(saved) } else { None }
}

/// Follows the running dockerd until it ends, has hung, or has no container left.
fn follow_daemon(runtime: &Runtime, containers: &mut DockerContainers<'_>) -> Result<(), Error> {
    let failed = |error: io::Error| Error::internal(format!("dockerd does not answer: {error}"));
    if !events::may_connect()? {
        return Err(Error::internal("dockerd is not running"));
    }
    let mut pings = Pings::open().map_err(failed)?;
    if wait_while_hung(&mut pings, containers).map_err(failed)? {
        return Ok(());
    }

    // Subscribe first, so that no change is missed between the inspection and the first event.
    let mut events = Events::open().map_err(failed)?;
    containers.inspect_all_again();
    while !containers.by_id.is_empty() {
        inspect(containers);
        let Ok(event) = events.next_event() else { break };
        containers.refresh();
        match event {
            Some((_, ContainerChange::Renamed)) if !events::may_connect()? => {}
            Some((id, ContainerChange::Renamed)) if containers.by_id.contains_key(&id) => {
                docker_driver::catch_up(runtime, docker_driver::Containers::All);
            }
            Some((id, change)) => apply(containers, &id, change),
            // End the stream when dockerd closes the other connection, because an open stream delays its shutdown.
            None if wait_while_hung(&mut pings, containers).unwrap_or(true) => break,
            None => {}
        }
        containers.save();
    }
    Ok(())
}

/// Pings dockerd, and waits until it answers. Returns whether it has hung. It may then have dropped events.
fn wait_while_hung(pings: &mut Pings, containers: &mut DockerContainers<'_>) -> io::Result<bool> {
    let mut has_hung = false;
    while !pings.is_answered()? {
        has_hung = true;
        containers.report(Some("dockerd does not answer".to_owned()));
    }
    Ok(has_hung)
}

/// Inspects the containers that need it, and saves their health.
fn inspect(containers: &mut DockerContainers<'_>) {
    let mut pending = containers.by_id.iter_mut().filter(|(_, container)| container.needs_inspection).peekable();
    if pending.peek().is_some() && !events::may_connect().unwrap_or(false) {
        return;
    }

    let outcome = pending.try_for_each(|(id, container)| {
        if let Some(inspected) = events::inspect(id)? {
            container.details = Some(inspected.stop_signals);
            container.set_health(inspected.health);
        }
        container.needs_inspection = false;
        Ok::<(), Error>(())
    });
    containers.save();
    containers.report(outcome.err().map(|error| error.msg));
}

fn apply(containers: &mut DockerContainers<'_>, id: &str, change: ContainerChange) {
    if containers.by_id.get(id).is_some_and(|container| container.details.is_none()) {
        inspect(containers);
    }
    let Some(container) = containers.by_id.get_mut(id) else { return };
    match change {
        ContainerChange::Checked(health) if container.health < Some(Readiness::Stopping) => {
            container.set_health(health)
        }
        ContainerChange::Signalled(signal) => {
            if container.details.is_some_and(|stop_signals| stop_signals.contains(&signal)) {
                container.set_health(Readiness::Stopping);
            }
        }
        _ => container.needs_inspection = true,
    }
}
