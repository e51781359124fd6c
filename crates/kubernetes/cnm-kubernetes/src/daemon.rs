//! Starts and stops the child processes of `cnm-kubernetes`, such as `overlay-agent`.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use system::log;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until};

/// How long a new process may need to install its handler for SIGHUP. An earlier SIGHUP would end the process.
const START_TIME: Duration = Duration::from_secs(3);

/// A child process of `cnm-kubernetes`, either running or stopped. Its output goes to the container's log.
pub struct Daemon {
    command: &'static [&'static str],
    /// Additional variables for the daemon's environment.
    pub variables: Vec<(&'static str, String)>,
    child: Option<Child>,
    started: Instant,
}

impl Daemon {
    /// Describes a daemon without starting it. `command` is its binary and its arguments.
    pub fn new(command: &'static [&'static str]) -> Self {
        Self { command, variables: Vec::new(), child: None, started: Instant::now() }
    }

    /// Starts the daemon, unless it is running.
    pub fn start(&mut self) -> anyhow::Result<()> {
        if self.child.is_none() {
            let mut command = Command::new(self.command[0]);
            let child = command.args(&self.command[1..]).envs(self.variables.clone()).kill_on_drop(true).spawn();
            self.child = Some(child.with_context(|| format!("start {}", self.command[0]))?);
            self.started = Instant::now();
        }
        Ok(())
    }

    /// Sends SIGHUP, so that a running daemon reads its configuration again.
    pub async fn reload(&self) {
        sleep_until(self.started + START_TIME).await;
        self.signal(Signal::SIGHUP);
    }

    fn signal(&self, signal: Signal) {
        if let Some(id) = self.child.as_ref().and_then(Child::id) {
            // Ignore errors: kill(2) fails if the daemon has exited, and `Daemon::failure` reports that.
            let _ = kill(Pid::from_raw(id.cast_signed()), signal);
        }
    }

    /// Sends SIGTERM, and waits until the daemon has ended.
    pub async fn stop(&mut self) {
        self.signal(Signal::SIGTERM);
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

/// Runs a short command, and returns its output. If the command fails, the error is its stderr.
pub async fn run_command(binary: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output =
        Command::new(binary).args(arguments).output().await.with_context(|| format!("cannot start {binary}"))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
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
