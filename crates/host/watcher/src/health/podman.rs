//! Reads the health of podman's containers.
//!
//! Only `podman inspect` is authoritative, but running podman is expensive. So two cheaper sources say when a container
//! needs an inspection: `podman events`, and a poll of each container's control group and log of health checks.
//!
//! A host can have several instances of podman, each with its own storage (`--root`). A container's conmon, its monitor
//! process, shows to which instance the container belongs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::container::{ContainerInfo, Event};
use engine_client::owner::{is_podmans, possible_podman_id};
use engine_client::podman::internals::{Conmon, Conmons};
use engine_client::podman::{Podman, PodmanEvent, is_frozen};
use model::Readiness;
use system::coprocess::LineStream;

use super::engine::{Container, Containers, Engine, Summary};

/// How long podman may take for an inspection before it counts as hanging.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest time between two starts of `podman events`.
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between two inspections of a container without a PID file. The container is probably starting, but it may
/// also be running and have lost its conmon or that file.
const INSPECTION_INTERVAL_WITHOUT_PID: Duration = Duration::from_secs(30);
/// How long a new process counts as starting without an inspection. Many `podman run --rm` have ended by then.
const MIN_AGE_FOR_INSPECTION: Duration = Duration::from_millis(250);
/// How long a container without a health check must be connected before `podman events` is started for it.
const MIN_AGE_FOR_EVENTS: Duration = Duration::from_secs(10);

struct Subscription {
    /// `None` if this instance of podman logs no events.
    stream: Option<LineStream>,
    started_at: Instant,
}

impl Subscription {
    fn is_open(&self) -> bool {
        self.stream.as_ref().is_some_and(LineStream::is_open)
    }
}

/// Whether a container justifies a process `podman events`. For a short job without a health check, polling is enough.
fn needs_events(container: &Container) -> bool {
    container.current_run().is_some_and(|run| run.state.has_health_check())
        || container.connected_at.elapsed() > MIN_AGE_FOR_EVENTS
}

/// Whether the process of an inspected run still exists.
fn is_alive(run: &ContainerInfo) -> bool {
    Path::new(&format!("/proc/{}", run.state.pid)).exists()
}

pub(super) struct PodmanEngine {
    conmons: Conmons,
    /// The instance of podman to which each container belongs, by id. It is known once the container has had a process.
    instances: BTreeMap<String, Podman>,
    /// When each container without a PID file is inspected next, by id.
    next_inspection_without_pid: BTreeMap<String, Instant>,
    subscriptions: BTreeMap<Podman, Subscription>,
    sender: Sender<PodmanEvent>,
    events: Receiver<PodmanEvent>,
}

impl PodmanEngine {
    pub(super) fn new() -> Self {
        let (sender, events) = mpsc::channel();
        Self {
            conmons: Conmons::default(),
            instances: BTreeMap::new(),
            next_inspection_without_pid: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            sender,
            events,
        }
    }

    /// Starts `podman events` for each instance whose containers need it, and ends it after the last container.
    fn update_subscriptions(&mut self, containers: &Containers) {
        self.instances.retain(|id, _| containers.contains_key(id));
        self.next_inspection_without_pid.retain(|id, _| containers.contains_key(id));
        let instances_in_use = BTreeSet::from_iter(self.instances.values());
        self.subscriptions.retain(|podman, subscription| {
            instances_in_use.contains(podman)
                && (subscription.is_open() || subscription.started_at.elapsed() < SUBSCRIPTION_INTERVAL)
        });
        for (_, podman) in self.instances.iter().filter(|(id, _)| needs_events(&containers[*id])) {
            self.subscriptions.entry(podman.clone()).or_insert_with(|| {
                let sender = self.sender.clone();
                Subscription {
                    stream: podman.subscribe(move |event| drop(sender.send(event))),
                    started_at: Instant::now(),
                }
            });
        }
    }

    /// Reads a container's health from its control group and its log of health checks. `None` if only podman can tell.
    fn estimate_health(&self, run: &ContainerInfo) -> Option<Readiness> {
        if is_frozen(run.state.pid)? {
            return Some(Readiness::Paused);
        }
        if !run.state.has_health_check() {
            return Some(Readiness::Ready);
        }
        // The log is podman's private file, so trust it only while `podman events` runs as a cross-check.
        let has_events = self.subscriptions.get(self.instances.get(&run.id)?)?.is_open();
        if has_events { self.conmons.get(&run.id)?.last_health() } else { None }
    }

    /// Whether a container has a process. podman locks a container that it starts or cleans up, so an inspection of a
    /// container without a process may wait for minutes.
    fn has_process(&self, id: &str) -> Result<bool, Error> {
        let pid = self.conmons.get(id).map_or(Ok(None), Conmon::container_pid);
        Ok(pid.map_err(|error| Error::internal(format!("cannot read a container's PID file: {error}")))?.is_some())
    }

    /// Whether a container has started so recently that it is not worth an inspection yet.
    fn has_just_started(&self, id: &str) -> bool {
        self.conmons.get(id).and_then(Conmon::process_age).is_some_and(|age| age < MIN_AGE_FOR_INSPECTION)
    }

    /// Whether a container without a conmon is known to be podman's.
    fn belongs_to_podman(&self, id: &str, container: &Container) -> bool {
        if self.instances.contains_key(id) {
            return true;
        }
        let instances = BTreeSet::from_iter(self.instances.values());
        container.attachments.iter().any(|attachment| is_podmans(&attachment.saved, instances.iter().copied()))
    }

    /// Inspects a container for which no PID file shows a process.
    ///
    /// If the process of the `last_run` still exists, the container has only lost its conmon or PID file, and podman is
    /// asked at once. Otherwise the container is probably starting and locked. Then podman is asked only once in
    /// [`INSPECTION_INTERVAL_WITHOUT_PID`], and an error means that the start has not finished.
    fn inspect_without_pid(&mut self, id: &str, last_run: Option<&ContainerInfo>) -> Result<ContainerInfo, Error> {
        let podman = self.instances.get(id).cloned().or_else(|| self.conmons.get(id)?.podman()).unwrap_or_default();
        let inspect = || podman.inspect(&[id], INSPECTION_TIMEOUT).map(|mut inspections| inspections.pop());
        let after_interval = || Instant::now() + INSPECTION_INTERVAL_WITHOUT_PID;
        let next_inspection = self.next_inspection_without_pid.entry(id.to_owned()).or_insert_with(after_interval);

        let inspection = if last_run.is_some_and(is_alive) {
            inspect()?
        } else if Instant::now() > *next_inspection {
            *next_inspection = after_interval();
            inspect().unwrap_or_default()
        } else {
            None
        };
        if inspection.is_some() {
            self.instances.insert(id.to_owned(), podman);
        }
        Ok(inspection.unwrap_or_else(|| ContainerInfo::without_process(id)))
    }
}

impl Engine for PodmanEngine {
    const NAME: &str = "podman";
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
    const MAX_INSPECTED: usize = 32;

    fn container_id(saved: &SavedResult) -> Option<&str> {
        possible_podman_id(saved)
    }

    fn wait_for_events(&mut self, containers: &Containers, timeout: Duration) -> Vec<Event> {
        if containers.is_empty() {
            self.update_subscriptions(containers);
        }
        let first_event = self.events.recv_timeout(timeout).ok();
        let convert = |event| match event {
            // podman reports every check, and most checks change nothing.
            PodmanEvent::Checked(id, health) if containers.get(&id)?.current_run()?.state.health() == health => None,
            // The event is about a start that an inspection has shown already.
            PodmanEvent::Started(id) if containers.get(&id)?.current_run().is_some_and(is_alive) => None,
            PodmanEvent::Checked(id, _) | PodmanEvent::Started(id) | PodmanEvent::Changed(id) => {
                Some(Event::Changed(id))
            }
        };
        first_event.into_iter().chain(self.events.try_iter()).filter_map(convert).collect()
    }

    fn poll(&mut self, containers: &Containers) -> Result<BTreeMap<String, Summary>, Error> {
        self.update_subscriptions(containers);
        let summarise =
            |run: &ContainerInfo| Some((run.id.clone(), Summary { health: self.estimate_health(run)?, name: None }));
        Ok(containers.values().filter_map(|container| summarise(container.current_run()?)).collect())
    }

    fn inspect(&mut self, containers: &Containers, ids: &[&str]) -> Result<Vec<ContainerInfo>, Error> {
        self.conmons.refresh();
        let mut inspections = Vec::new();
        let mut running: BTreeMap<Podman, Vec<&str>> = BTreeMap::new();
        for id in ids {
            let container = &containers[*id];
            let Some(conmon) = self.conmons.get(id) else {
                if self.belongs_to_podman(id, container) {
                    inspections.push(self.inspect_without_pid(id, container.current_run())?);
                }
                continue;
            };
            // CRI-O's conmon names no podman.
            let Some(podman) = conmon.podman() else { continue };
            if !self.has_process(id)? {
                inspections.push(self.inspect_without_pid(id, container.current_run())?);
                continue;
            }

            self.next_inspection_without_pid.remove(*id);
            self.instances.insert((*id).to_owned(), podman.clone());
            if self.has_just_started(id) {
                inspections.push(ContainerInfo::without_process(id));
            } else {
                running.entry(podman).or_default().push(id);
            }
        }

        for (podman, ids) in running {
            match podman.inspect(&ids, INSPECTION_TIMEOUT) {
                Ok(of_instance) => inspections.extend(of_instance),
                // The inspection fails as a whole if one container was removed. The next one leaves that container out.
                Err(_) if ids.iter().any(|id| self.has_process(id) == Ok(false)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(inspections)
    }
}
