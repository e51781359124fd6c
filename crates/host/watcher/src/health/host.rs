//! The follower's access to the clock and to the host's files. The tests replace both.

use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Instant, SystemTime};

use cni_protocol::Error;
use cni_runtime::cache::{Changes, SavedResult, Tracker};
use cni_runtime::runtime::Runtime;
use engine_client::container::ContainerInfo;
use model::{AttachmentId, Readiness};
use networks::engines::docker_names;
use networks::readiness::{set_engine_problem, set_health};
use networks::store::stop_signals;
use system::log;

/// The most attachments that wait to be renamed. The next poll finds any further ones again.
const MAX_RENAMINGS: usize = 16;

pub(super) trait Host {
    fn now(&self) -> Instant;

    /// Returns what has happened to the saved results since the last call.
    fn read_saved_results(&mut self) -> Changes;

    /// Returns the saved health of attachments of one network. It is `None` for an attachment without DNS names.
    fn read_health(&self, attachments: &[&AttachmentId]) -> Result<Vec<Option<Readiness>>, Error>;

    fn write_health(&mut self, saved: &SavedResult, health: Readiness) -> Result<(), Error>;

    fn read_stop_signal(&self, id: &str) -> Result<Option<SystemTime>, Error>;

    fn write_stop_signal(&mut self, id: &str, time: SystemTime) -> Result<(), Error>;

    fn remove_stop_signal(&mut self, id: &str) -> Result<(), Error>;

    /// Begins to give an attachment the names of its Docker container. Does not wait.
    fn rename(&mut self, saved: &SavedResult, container: &ContainerInfo);

    /// Logs why a health cannot be saved, unless that was the last reason, too.
    fn log_failed_save(&mut self, error: Error);

    /// Logs why the engine's health checks cannot be read, and saves it for `cnm status`. `None` ends the problem.
    fn report_problem(&mut self, problem: Option<&String>);
}

pub(super) struct RealHost {
    runtime: Runtime,
    engine: &'static str,
    saved_results: Tracker,
    /// What `cnm status` says about the engine.
    problem: Option<String>,
    logged_failure: Option<String>,
    /// The queue of the thread that renames attachments. A renaming waits for locks, and runs the plugins.
    renamings: Option<SyncSender<(SavedResult, ContainerInfo)>>,
}

impl RealHost {
    pub(super) fn new(runtime: &Runtime, engine: &'static str) -> Self {
        // Delete the problem that an earlier watcher has left.
        set_engine_problem(engine, None).unwrap_or_else(log::warn);
        let saved_results = Tracker::new(&runtime.cache);
        Self { runtime: runtime.clone(), engine, saved_results, problem: None, logged_failure: None, renamings: None }
    }
}

impl Host for RealHost {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn read_saved_results(&mut self) -> Changes {
        // The watcher's rounds report a failed read.
        self.saved_results.refresh()
    }

    fn read_health(&self, attachments: &[&AttachmentId]) -> Result<Vec<Option<Readiness>>, Error> {
        let Some(first) = attachments.first() else { return Ok(Vec::new()) };
        let all_causes = resolver_client::read_readiness(&first.network, attachments)?;
        Ok(all_causes.into_iter().map(|causes| Some(causes?.health)).collect())
    }

    fn write_health(&mut self, saved: &SavedResult, health: Readiness) -> Result<(), Error> {
        set_health(&self.runtime, saved, health)
    }

    fn read_stop_signal(&self, id: &str) -> Result<Option<SystemTime>, Error> {
        stop_signals::read(id)
    }

    fn write_stop_signal(&mut self, id: &str, time: SystemTime) -> Result<(), Error> {
        stop_signals::write(id, time)
    }

    fn remove_stop_signal(&mut self, id: &str) -> Result<(), Error> {
        stop_signals::remove(id)
    }

    fn rename(&mut self, saved: &SavedResult, container: &ContainerInfo) {
        if self.renamings.is_none() {
            self.renamings = start_renaming(self.runtime.clone());
        }
        if let Some(renamings) = &self.renamings {
            // Ignore a full queue: the next poll finds the old name again.
            let _ = renamings.try_send((saved.clone(), container.clone()));
        }
    }

    fn log_failed_save(&mut self, error: Error) {
        let message = format!("cannot save the health of {}'s containers, trying again: {error}", self.engine);
        if self.logged_failure.replace(message.clone()).as_ref() != Some(&message) {
            log::warn(message);
        }
    }

    fn report_problem(&mut self, problem: Option<&String>) {
        if problem == self.problem.as_ref() {
            return;
        }
        let engine = self.engine;
        match problem {
            Some(reason) => log::warn(format!("cannot read {engine}'s health checks, trying again: {reason}")),
            None => log::info(format!("{engine}'s health checks are read again")),
        }
        self.problem = problem.cloned();
        set_engine_problem(engine, self.problem.as_deref()).unwrap_or_else(log::warn);
    }
}

/// Starts the thread that renames attachments, and returns its queue.
fn start_renaming(runtime: Runtime) -> Option<SyncSender<(SavedResult, ContainerInfo)>> {
    let (sender, renamings) = mpsc::sync_channel::<(SavedResult, ContainerInfo)>(MAX_RENAMINGS);
    let rename_all = move || {
        let mut logged = None;
        for (saved, container) in renamings {
            let Err(error) = docker_names::rename(&runtime, &saved, &container) else { continue };
            let message = format!("cannot give the container {} its new name, trying again: {error}", container.name());
            if logged.replace(message.clone()).as_ref() != Some(&message) {
                log::warn(message);
            }
        }
    };
    let started = thread::Builder::new().spawn(rename_all);
    started.map_err(|error| log::warn(format!("cannot start the thread that renames containers: {error}"))).ok()?;
    Some(sender)
}
