//! Starts and stops `cnm repair --watch`, the child process of `cnm-kubernetes` that restores the pods' firewall rules.

use anyhow::{Context, anyhow};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pod_routes::NETWORK;
use tokio::process::{Child, Command};

/// The daemon `cnm repair --watch`, either running or stopped. Its output goes to the container's log.
#[derive(Default)]
pub(crate) struct Repairer {
    child: Option<Child>,
}

impl Repairer {
    /// Starts the daemon, unless it is running.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        if self.child.is_none() {
            let child = Command::new("cnm").args(["repair", "--watch", NETWORK]).kill_on_drop(true).spawn();
            self.child = Some(child.context("start cnm")?);
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits until the daemon has ended.
    pub(crate) async fn stop(&mut self) {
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
    pub(crate) async fn failure(&mut self) -> anyhow::Error {
        let Some(child) = &mut self.child else { return std::future::pending().await };
        match child.wait().await {
            Ok(status) => {
                anyhow!("cnm has ended: {status}; see the log above for the cause; kubelet restarts this container")
            }
            Err(error) => error.into(),
        }
    }
}
