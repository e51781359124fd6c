//! Starts and stops a child process of `cnm-kubernetes`.

use anyhow::{Context, anyhow};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use system::log;
use tokio::process::{Child, Command};

/// A child process of `cnm-kubernetes`, either running or stopped. Its output goes to the container's log.
pub struct Daemon {
    command: &'static [&'static str],
    child: Option<Child>,
}

impl Daemon {
    /// Describes a daemon without starting it. `command` is its binary and its arguments.
    pub fn new(command: &'static [&'static str]) -> Self {
        Self { command, child: None }
    }

    /// Starts the daemon, unless it is running.
    pub fn start(&mut self) -> anyhow::Result<()> {
        if self.child.is_none() {
            let mut command = Command::new(self.command[0]);
            let child = command.args(&self.command[1..]).kill_on_drop(true).spawn();
            self.child = Some(child.with_context(|| format!("start {}", self.command[0]))?);
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits until the daemon has ended.
    pub async fn stop(&mut self) {
        if let Some(id) = self.child.as_ref().and_then(Child::id) {
            // Ignore errors: kill(2) fails if the daemon has exited.
            let _ = kill(Pid::from_raw(id.cast_signed()), Signal::SIGTERM);
        }
        if let Some(mut child) = self.child.take() {
            // Ignore errors: waiting fails only if the process is already gone.
            let _ = child.wait().await;
        }
    }

    /// Waits until the daemon ends unexpectedly, and returns an error that says so. The caller then exits, so that
    /// kubelet restarts the container. If the daemon is not started, waits forever.
    ///
    /// This method is cancel safe, so it can be a branch of `tokio::select!`.
    pub async fn failure(&mut self) -> anyhow::Error {
        let Some(child) = &mut self.child else { return std::future::pending().await };
        match child.wait().await {
            Ok(status) => anyhow!(
                "{} has ended: {status}; see the log above for the cause; kubelet restarts this container",
                self.command[0]
            ),
            Err(error) => error.into(),
        }
    }
}

/// Remembers the last error of an operation that is retried in a loop, so that a repeated error is logged only once.
#[derive(Default)]
pub struct LastFailure(Option<String>);

impl LastFailure {
    /// Returns the error message of the last attempt. `None` unless that attempt has failed.
    #[must_use]
    pub fn message(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Logs the error in `result`, unless the previous attempt had the same error. Returns the value if `result` is
    /// `Ok`.
    pub fn ok_or_log<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        let message = result.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(new) = &message
            && message != self.0
        {
            log::warn(format!("{new}; trying again"));
        }
        self.0 = message;
        result.ok()
    }
}
