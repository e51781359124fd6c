//! Keeps track of one engine's containers in cnm's networks, and saves their health.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use cni_runtime::cache::SavedResult;
use cni_runtime::runtime::Runtime;
use model::Readiness;
use networks::readiness::{set_engine_problem, set_health};
use system::log;

/// How often the health of containers that are not ready is saved again. A repair may have recreated their DNS names.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How often an unreadable saved result is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A directory that has changed within this time may change again without a new modification time.
const MTIME_GRANULARITY: Duration = Duration::from_millis(20);

/// A container of an engine. `Details` is what else the engine's follower has learned about it.
pub(super) struct Container<Details> {
    attachments: Vec<SavedResult>,
    /// `None` until the engine has reported the health.
    pub(super) health: Option<Readiness>,
    /// Whether the engine must be asked about the container.
    pub(super) needs_inspection: bool,
    is_saved: bool,
    pub(super) found_at: Instant,
    pub(super) details: Option<Details>,
}

impl<Details> Container<Details> {
    pub(super) fn set_health(&mut self, health: Readiness) {
        // Save each stop signal, because `cnm drain --undo` may have ended the previous one.
        self.is_saved &= self.health == Some(health) && health != Readiness::Stopping;
        self.health = Some(health);
    }
}

pub(super) struct Containers<'a, Details> {
    runtime: &'a Runtime,
    engine: &'static str,
    /// Returns the engine's id of an attachment's container, or `None` if the attachment is not this engine's.
    id_of: fn(&SavedResult) -> Option<&str>,
    pub(super) by_id: BTreeMap<String, Container<Details>>,
    /// The modification times of the saved results when they were last read.
    read_version: Option<[Option<SystemTime>; 3]>,
    /// When to read the saved results again, because one of them was unreadable.
    retry_at: Option<Instant>,
    saved_at: Instant,
    /// What `cnm status` says about the engine.
    problem: Option<String>,
    /// The last failure to save a health, which is logged only once.
    logged: Option<String>,
}

impl<'a, Details> Containers<'a, Details> {
    pub(super) fn new(runtime: &'a Runtime, engine: &'static str, id_of: fn(&SavedResult) -> Option<&str>) -> Self {
        // Delete the problem that an earlier watcher has left.
        set_engine_problem(engine, None).unwrap_or_else(log::warn);
        Self {
            runtime,
            engine,
            id_of,
            by_id: BTreeMap::new(),
            read_version: None,
            retry_at: None,
            saved_at: Instant::now(),
            problem: None,
            logged: None,
        }
    }

    /// Reads the saved results if they have changed. A container that was connected anew needs an inspection.
    pub(super) fn refresh(&mut self) {
        let version = self.runtime.cache.modification_times();
        if self.read_version == Some(version) && self.retry_at.is_none_or(|time| Instant::now() < time) {
            return;
        }
        // The watcher's rounds report a failed read. Here, the next call tries again.
        let Ok(content) = self.runtime.cache.read() else { return };
        let is_recent = |time: &SystemTime| time.elapsed().is_ok_and(|age| age < MTIME_GRANULARITY);
        let is_final = !version.iter().flatten().any(is_recent);
        self.read_version = is_final.then_some(version);
        self.retry_at = content.check_complete().is_err().then(|| Instant::now() + RETRY_INTERVAL);

        let mut attachments: BTreeMap<String, Vec<SavedResult>> = BTreeMap::new();
        for saved in content.saved_results {
            if let Some(id) = (self.id_of)(&saved) {
                attachments.entry(id.to_owned()).or_default().push(saved);
            }
        }
        self.by_id.retain(|id, _| attachments.contains_key(id));
        for (id, attachments) in attachments {
            if self.by_id.get(&id).is_none_or(|known| known.attachments != attachments) {
                let container = Container {
                    attachments,
                    health: None,
                    needs_inspection: true,
                    is_saved: false,
                    found_at: Instant::now(),
                    details: None,
                };
                self.by_id.insert(id, container);
            }
        }
    }

    pub(super) fn inspect_all_again(&mut self) {
        self.by_id.values_mut().for_each(|container| container.needs_inspection = true);
    }

    /// Saves each health that has changed, or that could not be saved before.
    pub(super) fn save(&mut self) {
        let is_due = self.saved_at.elapsed() > SAVE_INTERVAL;
        if is_due {
            self.saved_at = Instant::now();
        }
        for (id, container) in &mut self.by_id {
            let Some(health) = container.health else { continue };
            // `Stopping` is not saved periodically, so that `cnm drain --undo` can end it.
            if container.is_saved && (!is_due || matches!(health, Readiness::Ready | Readiness::Stopping)) {
                continue;
            }

            let mut error = None;
            for saved in &container.attachments {
                error = set_health(self.runtime, saved, health).err().or(error);
            }
            container.is_saved = error.is_none();
            if let Some(error) = error {
                let message = format!("cannot save that the container {id:.12} is {health}: {error}; trying again");
                if self.logged.replace(message.clone()).as_ref() != Some(&message) {
                    log::warn(message);
                }
            }
        }
    }

    /// Logs why the engine's health checks cannot be read, and saves it for `cnm status`. `None` ends the problem.
    pub(super) fn report(&mut self, problem: Option<String>) {
        if problem == self.problem {
            return;
        }
        let engine = self.engine;
        match &problem {
            Some(reason) => log::warn(format!("cannot read {engine}'s health checks, trying again: {reason}")),
            None => log::info(format!("{engine}'s health checks are read again")),
        }
        set_engine_problem(engine, problem.as_deref()).unwrap_or_else(log::warn);
        self.problem = problem;
    }
}
