//! Reads the health of podman's containers. The survey looks at their processes and at the logs of their checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::container::ContainerInfo;
use engine_client::owner::{is_podmans, possible_podman_id};
use engine_client::podman::internals::{Conmon, Conmons, last_health};
use engine_client::podman::{Podman, PodmanEvent, is_frozen};
use model::Readiness;
use system::coprocess::LineStream;

use super::engine::{Container, Containers, Engine, Event, Summary};

/// How long podman may take for an inspection before it counts as hanging.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest time between two starts of `podman events`.
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_secs(30);
/// How often podman is asked about a container that seems to have no process. Its conmon or PID file may be gone.
const DOUBT_INTERVAL: Duration = Duration::from_secs(30);
/// How long a new process counts as starting without an inspection. Many `podman run --rm` have ended by then.
const MIN_INSPECTED_AGE: Duration = Duration::from_millis(250);
/// How long a container without a health check is connected before it is worth a run of `podman events`.
const MIN_SUBSCRIBED_AGE: Duration = Duration::from_secs(10);

/// A run of `podman events`.
struct Subscription {
    /// `None` if the podman keeps no events.
    stream: Option<LineStream>,
    started_at: Instant,
}

impl Subscription {
    fn is_open(&self) -> bool {
        self.stream.as_ref().is_some_and(LineStream::is_open)
    }
}

/// Whether a container may change before it ends. A short job is left to the surveys.
fn needs_events(container: &Container) -> bool {
    container.run().is_some_and(|run| run.state.has_health_check())
        || container.connected_at.elapsed() > MIN_SUBSCRIBED_AGE
}

/// Whether the process of an inspected run still exists.
fn is_alive(run: &ContainerInfo) -> bool {
    Path::new(&format!("/proc/{}", run.state.pid)).exists()
}

pub(super) struct PodmanEngine {
    conmons: Conmons,
    /// The podman of each container that has had a process.
    owners: BTreeMap<String, Podman>,
    /// When podman is asked next about each container that seems to have no process.
    doubts: BTreeMap<String, Instant>,
    subscriptions: BTreeMap<Podman, Subscription>,
    sender: Sender<PodmanEvent>,
    events: Receiver<PodmanEvent>,
}

impl PodmanEngine {
    pub(super) fn new() -> Self {
        let (sender, events) = mpsc::channel();
        Self {
            conmons: Conmons::default(),
            owners: BTreeMap::new(),
            doubts: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            sender,
            events,
        }
    }

    /// Starts `podman events` for each podman whose containers need it, and ends it after their last one.
    fn update_subscriptions(&mut self, containers: &Containers) {
        self.owners.retain(|id, _| containers.contains_key(id));
        self.doubts.retain(|id, _| containers.contains_key(id));
        let podmans = BTreeSet::from_iter(self.owners.values());
        self.subscriptions.retain(|podman, subscription| {
            podmans.contains(podman)
                && (subscription.is_open() || subscription.started_at.elapsed() < SUBSCRIPTION_INTERVAL)
        });
        for (_, podman) in self.owners.iter().filter(|(id, _)| needs_events(&containers[*id])) {
            self.subscriptions.entry(podman.clone()).or_insert_with(|| {
                let sender = self.sender.clone();
                Subscription {
                    stream: podman.subscribe(move |event| drop(sender.send(event))),
                    started_at: Instant::now(),
                }
            });
        }
    }

    /// Returns the health that a container seems to have, or `None` if only podman can tell.
    fn estimate_health(&self, run: &ContainerInfo) -> Option<Readiness> {
        if is_frozen(run.state.pid)? {
            return Some(Readiness::Paused);
        }
        if !run.state.has_health_check() {
            return Some(Readiness::Ready);
        }
        // Without events, nothing would confirm the log.
        let has_events = self.subscriptions.get(self.owners.get(&run.id)?)?.is_open();
        if has_events { last_health(self.conmons.get(&run.id)?) } else { None }
    }

    /// Whether a container has a process. podman locks a container that it starts or cleans up, so an inspection of a
    /// container without a process may wait for minutes.
    fn has_process(&self, id: &str) -> Result<bool, Error> {
        let pid = self.conmons.get(id).map_or(Ok(None), Conmon::container_pid);
        Ok(pid.map_err(|error| Error::internal(format!("cannot read a container's PID file: {error}")))?.is_some())
    }

    /// Inspects a container for which no PID file shows a process. podman is asked if the process of the `last_run`
    /// still exists, and otherwise only seldom, and an error counts as a start that is not finished.
    fn inspect_without_pid(&mut self, id: &str, last_run: Option<&ContainerInfo>) -> Result<ContainerInfo, Error> {
        let podman = self.owners.get(id).cloned().or_else(|| self.conmons.get(id)?.podman()).unwrap_or_default();
        let inspect = || podman.inspect(&[id], INSPECTION_TIMEOUT).map(|mut answers| answers.pop());
        let due = self.doubts.entry(id.to_owned()).or_insert_with(|| Instant::now() + DOUBT_INTERVAL);
        let answer = if last_run.is_some_and(is_alive) {
            inspect()?
        } else if Instant::now() > *due {
            *due = Instant::now() + DOUBT_INTERVAL;
            inspect().unwrap_or_default()
        } else {
            None
        };
        if answer.is_some() {
            self.owners.insert(id.to_owned(), podman);
        }
        Ok(answer.unwrap_or_else(|| ContainerInfo::without_process(id)))
    }
}

impl Engine for PodmanEngine {
    const NAME: &str = "podman";
    const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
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
            PodmanEvent::Checked(id, health) if containers.get(&id)?.run()?.state.health() == health => None,
            // The event is about a start that an inspection has shown already.
            PodmanEvent::Started(id) if containers.get(&id)?.run().is_some_and(is_alive) => None,
            PodmanEvent::Checked(id, _) | PodmanEvent::Started(id) | PodmanEvent::Changed(id) => {
                Some(Event::Changed(id))
            }
        };
        first_event.into_iter().chain(self.events.try_iter()).filter_map(convert).collect()
    }

    fn survey(&mut self, containers: &Containers) -> Result<BTreeMap<String, Summary>, Error> {
        self.update_subscriptions(containers);
        let summarise =
            |run: &ContainerInfo| Some((run.id.clone(), Summary { health: self.estimate_health(run)?, name: None }));
        Ok(containers.values().filter_map(|container| summarise(container.run()?)).collect())
    }

    fn inspect(&mut self, containers: &Containers, ids: &[&str]) -> Result<Vec<ContainerInfo>, Error> {
        self.conmons.refresh();
        let mut inspections = Vec::new();
        let mut running: BTreeMap<Podman, Vec<&str>> = BTreeMap::new();
        for id in ids {
            // CRI-O's conmon names no podman.
            let podman = self.conmons.get(id).map(Conmon::podman);
            let is_owned = match &podman {
                Some(podman) => podman.is_some(),
                None if self.owners.contains_key(*id) => true,
                None => containers[*id]
                    .attachments
                    .iter()
                    .any(|one| is_podmans(&one.saved, BTreeSet::from_iter(self.owners.values()).into_iter())),
            };
            match podman.flatten() {
                Some(podman) if self.has_process(id)? => {
                    self.doubts.remove(*id);
                    self.owners.insert((*id).to_owned(), podman.clone());
                    if self.conmons.get(id).and_then(Conmon::process_age).is_some_and(|age| age < MIN_INSPECTED_AGE) {
                        inspections.push(ContainerInfo::without_process(id));
                    } else {
                        running.entry(podman).or_default().push(id);
                    }
                }
                _ if is_owned => inspections.push(self.inspect_without_pid(id, containers[*id].run())?),
                _ => {}
            }
        }

        for (podman, ids) in running {
            match podman.inspect(&ids, INSPECTION_TIMEOUT) {
                Ok(answers) => inspections.extend(answers),
                // The inspection fails as a whole if one container was removed. The next one leaves that container out.
                Err(_) if ids.iter().any(|id| self.has_process(id) == Ok(false)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(inspections)
    }
}
