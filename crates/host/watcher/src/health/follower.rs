//! Keeps the health of one engine's containers in the files equal to their last inspection.
//!
//! A container is inspected when it is connected, after an event, when a poll of all containers shows a difference,
//! and periodically. A failed inspection changes nothing. Only the stop signal is taken from an event, because no
//! inspection shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::container::name;
use engine_client::container::{ContainerInfo, Event, SentSignal};
use engine_client::owner::docker_id;
use model::Readiness;
use nix::libc::SIGKILL;
use system::log;

use super::engine::{Attachment, Container, Containers, Engine, Summary};
use super::host::Host;

/// The longest wait for an event. No event reports a new saved result.
const TICK: Duration = Duration::from_millis(250);
/// How often the files are compared with the inspections.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failed inspection or poll.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A container without a process is inspected again after this part of the time that it has been connected.
const START_POLL_DIVISOR: u32 = 10;
/// How long a signal waits for the inspection that says whether it is its container's stop signal.
const SIGNAL_LIFETIME: Duration = Duration::from_secs(60);

pub(super) struct Follower<E, H> {
    engine: E,
    host: H,
    containers: Containers,
    /// The signals that wait for an inspection, each with the time of its arrival.
    signals: Vec<(SentSignal, Instant)>,
    /// When all containers are inspected next, if the engine can inspect several at once.
    inspect_all_at: Instant,
    poll_at: Instant,
    poll_failure: Option<String>,
    compare_at: Instant,
}

impl<E: Engine, H: Host> Follower<E, H> {
    /// Reads the containers that exist already.
    pub(super) fn new(engine: E, host: H) -> Self {
        let now = host.now();
        let mut follower = Self {
            engine,
            host,
            containers: Containers::new(),
            signals: Vec::new(),
            inspect_all_at: now,
            poll_at: now,
            poll_failure: None,
            compare_at: now,
        };
        follower.read_attachments();
        follower
    }

    /// Waits a moment for events, and does what is due. Makes at most one inspection, so that signals do not wait long.
    pub(super) fn step(&mut self) {
        let next_inspection = self.containers.values().map(|container| container.inspect_at).min();
        let timeout = next_inspection.map_or(TICK, |time| TICK.min(time.saturating_duration_since(self.host.now())));
        let events = self.engine.wait_for_events(&self.containers, timeout);
        self.read_attachments();
        events.into_iter().for_each(|event| self.record(event));
        self.save_stop_signals();

        self.inspect();
        if self.host.now() >= self.poll_at {
            self.poll();
        }
        if self.host.now() >= self.compare_at {
            self.read_attachments();
            self.compare(Vec::from_iter(self.containers.keys().cloned()));
            self.compare_at = self.host.now() + COMPARISON_INTERVAL;
        }

        let failure = self.containers.values().find_map(|container| container.failure.as_ref());
        self.host.report_problem(self.poll_failure.as_ref().or(failure));
    }

    /// Takes over the changes of the saved results, and returns the ids of their containers. These may be in a new run,
    /// so their inspections are void.
    fn read_attachments(&mut self) -> BTreeSet<String> {
        let changes = self.host.read_saved_results();
        let now = self.host.now();
        let mut changed = BTreeSet::new();
        for saved in &changes.removed {
            if let Some(id) = E::container_id(saved)
                && let Some(container) = self.containers.get_mut(id)
            {
                container.attachments.retain(|attachment| attachment.saved.id != saved.id);
                changed.insert(id.to_owned());
            }
        }
        for saved in changes.added {
            let Some(id) = E::container_id(&saved).map(str::to_owned) else { continue };
            let container = self.containers.entry(id.clone()).or_insert_with(|| Container::new(now));
            container.attachments.push(Attachment { saved, written_health: None });
            changed.insert(id);
        }

        for id in &changed {
            let Some(container) = self.containers.remove(id) else { continue };
            if container.attachments.is_empty() {
                self.host.remove_stop_signal(id).unwrap_or_else(log::warn);
            } else {
                let container = Container { connected_at: now, inspection: None, inspect_at: now, ..container };
                self.containers.insert(id.clone(), container);
            }
        }
        changed
    }

    fn record(&mut self, event: Event) {
        let now = self.host.now();
        match event {
            Event::Changed(id) => {
                if let Some(container) = self.containers.get_mut(&id) {
                    container.inspect_at = container.inspect_at.min(now);
                }
            }
            Event::Signalled(signal) => self.signals.push((signal, now)),
        }
    }

    /// Saves the signals that stop a container's current run. `docker kill` also sends others, such as SIGHUP.
    fn save_stop_signals(&mut self) {
        let now = self.host.now();
        let mut stopping = Vec::new();
        self.signals.retain(|(signal, arrived_at)| {
            let may_wait = now < *arrived_at + SIGNAL_LIFETIME;
            let Some(container) = self.containers.get_mut(&signal.container) else { return may_wait };
            let Some(run) = container.current_run() else { return may_wait };
            let time = Some(signal.time);
            // A repeated event must not undo `cnm drain --undo`.
            let is_new = time > container.stop_signal && container.is_in_run(time);
            if is_new && [run.stop_signal(), SIGKILL].contains(&signal.number) {
                container.stop_signal = time;
                container.is_stop_signal_saved = false;
                stopping.push(signal.container.clone());
            }
            false
        });
        self.compare(stopping);
    }

    /// Inspects the containers that have been due for the longest time, and saves their health.
    fn inspect(&mut self) {
        let ids = self.choose_containers();
        if ids.is_empty() {
            return;
        }
        let outcome = self.engine.inspect(&self.containers, &Vec::from_iter(ids.iter().map(String::as_str)));
        let reconnected = self.read_attachments();
        let ids = Vec::from_iter(ids.into_iter().filter(|id| !reconnected.contains(id)));

        let now = self.host.now();
        let next_periodic = self.next_periodic_inspection(now);
        for id in &ids {
            let Some(container) = self.containers.get_mut(id) else { continue };
            container.failure = outcome.as_ref().err().map(|error| error.msg.clone());
            let Ok(inspections) = &outcome else {
                container.inspect_at = now + RETRY_INTERVAL;
                continue;
            };
            let inspection = inspections.iter().find(|inspection| inspection.id == *id);
            container.inspect_at = match inspection {
                Some(inspection) if inspection.state.has_process() => next_periodic,
                _ => now + ((now - container.connected_at) / START_POLL_DIVISOR).clamp(TICK, E::POLL_INTERVAL),
            };
            if let Some(inspection) = inspection {
                Self::accept(&mut self.host, container, inspection);
            }
        }
        self.save_stop_signals();
        self.compare(ids);
    }

    /// Returns when a running container is inspected again. Containers share that time if they can share the
    /// inspection, because each run of podman costs more than its containers.
    fn next_periodic_inspection(&mut self, now: Instant) -> Instant {
        if self.inspect_all_at <= now || E::MAX_INSPECTED == 1 {
            self.inspect_all_at = now + E::INSPECTION_INTERVAL;
        }
        self.inspect_all_at
    }

    /// Returns the ids for the next inspection. A container whose inspection has failed comes last and alone, because
    /// it may be the cause.
    fn choose_containers(&self) -> Vec<String> {
        let now = self.host.now();
        let mut due = Vec::from_iter(self.containers.iter().filter(|(_, container)| container.inspect_at <= now));
        due.sort_by_key(|(_, container)| (container.failure.is_some(), container.inspect_at));
        let count = due.partition_point(|(_, container)| container.failure.is_none()).clamp(1, E::MAX_INSPECTED);
        due.into_iter().take(count).map(|(id, _)| id.clone()).collect()
    }

    fn accept(host: &mut H, container: &mut Container, inspection: &ContainerInfo) {
        if inspection.state.has_process() {
            for Attachment { saved, written_health } in &mut container.attachments {
                *written_health = None;
                if docker_id(saved).is_some() && name(saved) != Some(inspection.name()) {
                    host.rename(saved, inspection);
                }
            }
        }
        container.inspection = Some(inspection.clone());
    }

    /// Makes an inspection due for each running container that seems to have changed.
    fn poll(&mut self) {
        self.poll_failure = None;
        if self.containers.values().all(|container| container.current_run().is_none()) {
            return;
        }
        let outcome = self.engine.poll(&self.containers);
        let now = self.host.now();
        let summaries = match outcome {
            Ok(summaries) => summaries,
            Err(error) => {
                self.poll_failure = Some(error.msg);
                self.poll_at = now + RETRY_INTERVAL;
                return;
            }
        };

        self.poll_at = now + E::POLL_INTERVAL;
        for (id, container) in &mut self.containers {
            let Some(run) = container.current_run() else { continue };
            let is_as_known = |summary: &Summary| {
                let has_name = |one: &Attachment| summary.name.is_none() || summary.name.as_deref() == name(&one.saved);
                summary.health == run.state.health() && container.attachments.iter().all(has_name)
            };
            if !summaries.get(id).is_some_and(is_as_known) {
                container.inspect_at = container.inspect_at.min(now);
            }
        }
    }

    /// Corrects the health of these containers in the files. A container without an inspection keeps what it has there.
    fn compare(&mut self, ids: Vec<String>) {
        let mut networks: BTreeMap<&str, Vec<(&String, usize)>> = BTreeMap::new();
        let inspected = ids.iter().filter_map(|id| Some((id, self.containers.get(id)?)));
        for (id, container) in inspected.filter(|(_, container)| container.inspection.is_some()) {
            for (index, attachment) in container.attachments.iter().enumerate() {
                networks.entry(&attachment.saved.id.network).or_default().push((id, index));
            }
        }

        let mut failure = None;
        for attachments in Vec::from_iter(networks.into_values()) {
            failure = self.compare_network(&attachments).err().or(failure);
        }
        if let Some(error) = failure {
            self.host.log_failed_save(error);
        }
    }

    /// Compares attachments of one network. Each is given by its container's id and its index in that container.
    fn compare_network(&mut self, attachments: &[(&String, usize)]) -> Result<(), Error> {
        let ids =
            Vec::from_iter(attachments.iter().map(|(id, index)| &self.containers[*id].attachments[*index].saved.id));
        let saved_healths = self.host.read_health(&ids)?;

        let mut outcome = Ok(());
        for ((id, index), saved_health) in attachments.iter().zip(saved_healths) {
            outcome = outcome.and(self.correct(id, *index, saved_health));
        }
        outcome
    }

    /// Writes an attachment's health unless it is `saved_health`.
    fn correct(&mut self, id: &str, index: usize, saved_health: Option<Readiness>) -> Result<(), Error> {
        let Some(container) = self.containers.get_mut(id) else { return Ok(()) };
        let Some(mut health) = container.inspection.as_ref().map(|inspection| inspection.state.health()) else {
            return Ok(());
        };

        let mut outcome = Ok(());
        let stop_signal = match container.stop_signal {
            Some(time) if !container.is_stop_signal_saved => {
                outcome = self.host.write_stop_signal(id, time);
                container.is_stop_signal_saved = outcome.is_ok();
                Some(time)
            }
            // Read the saved signal, because `cnm drain --undo` deletes it, and a shutdown adds one.
            _ => self.host.read_stop_signal(id)?,
        };
        if container.is_in_run(stop_signal) {
            health = health.max(Readiness::Stopping);
        }

        let attachment = &mut container.attachments[index];
        let known_health = attachment.written_health.take();
        if saved_health.or(known_health) != Some(health) {
            self.host.write_health(&attachment.saved, health)?;
        }
        attachment.written_health = Some(health);
        outcome
    }
}
