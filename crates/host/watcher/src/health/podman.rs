//! Follows the health of podman's containers.
//!
//! podman has no daemon. Each container's conmon says which storage directories its podman uses. `podman events` says
//! when to inspect a container. Where podman keeps no events, all containers are inspected periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant, SystemTime};

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::runtime::Runtime;
use model::Readiness;
use networks::engines::conmon::{Conmon, Podman};
use networks::readiness::{EngineState, health_of_status};
use serde::Deserialize;
use system::coprocess::LineStream;

use super::containers::Containers;

/// The longest wait for an event, after which the saved results are examined.
const EVENT_TIMEOUT: Duration = Duration::from_millis(250);
/// How often all containers are inspected while a podman reports no events.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often all containers are inspected otherwise, in case an event was lost.
const FULL_INTERVAL: Duration = Duration::from_secs(60);
/// How long podman may take for an inspection before it counts as hanging.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The most containers in one inspection.
const MAX_INSPECTED: usize = 32;
/// How long a connected container may lack a conmon. After that, it counts as another runtime's.
const CONMON_TIMEOUT: Duration = Duration::from_secs(30);

/// podman's containers, each with the podman that owns it.
type PodmanContainers<'a> = Containers<'a, Podman>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    #[serde(default, rename = "health_status", alias = "HealthStatus")]
    health_status: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspection {
    id: String,
    state: EngineState,
}

/// Follows podman whenever it has containers in cnm's networks.
pub(super) fn follow(runtime: &Runtime) -> Infallible {
    let mut containers = PodmanContainers::new(runtime, "podman", container_id);
    let mut streams = BTreeMap::new();
    let (sender, events) = mpsc::channel();
    let mut inspected_at = Instant::now();
    let mut failed_at: Option<Instant> = None;
    loop {
        let first_event = events.recv_timeout(EVENT_TIMEOUT).ok();
        containers.refresh();
        for event in first_event.into_iter().chain(events.try_iter()) {
            apply(&mut containers, &event);
        }
        containers.save();

        find_commands(&mut containers);
        let commands = BTreeSet::from_iter(containers.by_id.values().filter_map(|container| container.details.clone()));
        streams.retain(|command, _| commands.contains(command));
        let has_all_events =
            streams.values().all(|stream: &Option<LineStream>| stream.as_ref().is_some_and(LineStream::is_open));
        if inspected_at.elapsed() > if has_all_events { FULL_INTERVAL } else { POLL_INTERVAL } {
            inspected_at = Instant::now();
            containers.inspect_all_again();
            streams.retain(|_, stream| stream.as_ref().is_some_and(LineStream::is_open));
        }

        if failed_at.is_some_and(|time| time.elapsed() < POLL_INTERVAL) {
            continue;
        }
        let mut problem = None;
        for command in commands {
            // Subscribe first, so that no change is missed between the inspection and the first event.
            streams.entry(command.clone()).or_insert_with(|| subscribe(&command, sender.clone()));
            problem = inspect(&mut containers, &command).err().or(problem);
        }
        containers.save();
        failed_at = problem.is_some().then(Instant::now);
        containers.report(problem.map(|error| error.msg));
    }
}

/// Returns the id of an attachment's container if podman may own it. podman calls its network namespaces `netns-…`.
fn container_id(saved: &SavedResult) -> Option<&str> {
    let name = Path::new(&saved.netns).file_name()?.to_str()?;
    name.starts_with("netns-").then_some(&saved.id.container)
}

fn apply(containers: &mut PodmanContainers<'_>, event: &Event) {
    let Some(container) = containers.by_id.get_mut(&event.id) else { return };
    match event.status.as_str() {
        // podman reports every check, and most checks change nothing.
        "health_status" if !event.health_status.is_empty() => {
            container.needs_inspection |= container.health != Some(health_of_status(&event.health_status));
        }
        // The inspection would wait until podman has cleaned up.
        "died" => container.set_health(Readiness::Unhealthy),
        "start" | "restart" | "restore" | "pause" | "unpause" | "health_status" => container.needs_inspection = true,
        _ => {}
    }
}

/// Finds out which podman owns each new container. podman starts conmon only after it has connected the container.
fn find_commands(containers: &mut PodmanContainers<'_>) {
    let mut conmons = None;
    for (id, container) in &mut containers.by_id {
        if container.details.is_some() || !container.needs_inspection {
            continue;
        }
        let conmons = conmons.get_or_insert_with(Conmon::list);
        container.details = conmons.iter().find(|conmon| conmon.container_id() == Some(id)).and_then(Conmon::podman);
        if container.details.is_none() && container.found_at.elapsed() > CONMON_TIMEOUT {
            container.set_health(Readiness::Ready);
            container.needs_inspection = false;
        }
    }
}

/// Starts `podman events`. Returns `None` if that podman keeps no events, or cannot be started.
fn subscribe(command: &Podman, sender: Sender<Event>) -> Option<LineStream> {
    if !command.keeps_events() {
        return None;
    }
    // podman needs a moment to start, so ask for the events from now on.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let forward = move |line: &str| {
        if let Ok(event) = serde_json::from_str(line) {
            // Ignore the error: the receiver lives as long as the process.
            let _ = sender.send(event);
        }
    };
    let arguments = ["events", "--format", "json", "--filter", "type=container", "--since", &now];
    command.with_call(&arguments, |call| LineStream::start(&call, forward)).ok()?.ok()
}

/// Inspects those containers of one podman that need it.
fn inspect(containers: &mut PodmanContainers<'_>, command: &Podman) -> Result<(), Error> {
    let pending =
        containers.by_id.iter().filter(|(_, one)| one.needs_inspection && one.details.as_ref() == Some(command));
    let ids: Vec<String> = pending.map(|(id, _)| id.clone()).take(MAX_INSPECTED).collect();
    if ids.is_empty() {
        return Ok(());
    }

    let arguments = Vec::from_iter(["container", "inspect"].into_iter().chain(ids.iter().map(String::as_str)));
    let output = match command.run(&arguments, INSPECTION_TIMEOUT) {
        Ok(output) => output,
        Err(error) => {
            // The inspection fails as a whole if one container was removed. Leave such containers out of the next one.
            let conmons = Conmon::list();
            let has_ended = |id: &&String| conmons.iter().all(|conmon| conmon.container_id() != Some(id));
            let ended: Vec<&String> = ids.iter().filter(has_ended).collect();
            for (_, container) in containers.by_id.iter_mut().filter(|(id, _)| ended.contains(id)) {
                container.needs_inspection = false;
            }
            return if ended.is_empty() { Err(error) } else { Ok(()) };
        }
    };
    let inspections: Vec<Inspection> = serde_json::from_str(&output)
        .map_err(|error| Error::new(Code::Decoding, format!("podman has printed invalid JSON: {error}")))?;
    for Inspection { id, state } in inspections {
        if let Some(container) = containers.by_id.get_mut(&id) {
            container.set_health(state.health());
            container.needs_inspection = false;
        }
    }
    Ok(())
}
