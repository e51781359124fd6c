//! Makes cnm's running daemons switch to their new binaries after an upgrade. The daemons are `cnm-resolver`, the DHCP
//! daemon and `overlay-agent`.
//!
//! A process counts as old while `/proc/PID/exe` shows that its binary is deleted. Each daemon notices that by itself,
//! and executes the new binary. This module waits for them.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use cni_protocol::Error;
use system::daemon::{UPGRADE_INTERVAL, has_systemd};
use system::file::is_same_file;
use system::programs::{is_own_binary, is_own_daemon};
use system::running::{self, RunningProcess};
use system::wait::wait_until;

use super::units::{AGENT_UNIT, REPAIR_UNIT, is_active, systemctl};

/// How long to wait for a daemon to execute its new binary.
const RESTART_TIMEOUT: Duration = UPGRADE_INTERVAL.saturating_mul(3);
/// How often to poll the daemons' processes. No event reports that a process has executed a new binary.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the kernel appends to the target of `/proc/PID/exe` when the binary is deleted or replaced.
const DELETED: &str = " (deleted)";

/// Restarts cnm's active systemd services, and waits until each daemon runs its new binary. Returns the
/// daemons that have switched, each as `PATH (process PID)`.
pub(crate) fn replace_daemons() -> Result<Vec<String>, Error> {
    if has_systemd() {
        // Restart the services, because a changed unit file takes effect only at the next start.
        let results = [systemctl(&["daemon-reload"]).map(drop), try_restart(AGENT_UNIT), try_restart(REPAIR_UNIT)];
        results.into_iter().filter_map(Result::err).for_each(|error| {
            eprintln!("warning: cannot restart cnm's services: {error}; correct that, and run `cnm upgrade`")
        });
    }

    let processes = running::list().map_err(|error| {
        Error::internal(format!("cannot list the processes in /proc: {error}"))
            .with_details("daemons may still run the previous version; make /proc readable, and run `cnm upgrade`")
    })?;
    let daemons: Vec<OldDaemon> = processes.filter_map(OldDaemon::of_process).collect();
    wait_until(RESTART_TIMEOUT, POLL_INTERVAL, || !daemons.iter().any(OldDaemon::is_still_old));
    let mut replaced = Vec::new();
    for daemon in daemons {
        let name = format!("{} (process {})", daemon.program.display(), daemon.process.id());
        if daemon.is_still_old() {
            eprintln!("warning: {name} still runs the previous version; restart that process");
        } else {
            replaced.push(name);
        }
    }
    Ok(replaced)
}

/// Restarts a unit if it is active. `systemctl try-restart` is unsuitable, because it fails for a missing unit.
fn try_restart(unit: &str) -> io::Result<()> {
    if !is_active(unit)? {
        return Ok(());
    }

    // Let the daemon execute its new binary first. A SIGTERM that it has caught just before would be lost, and systemd
    // would wait for its stop timeout.
    let binary = format!("/proc/{}/exe", main_process_id(unit)?);
    let is_old = || fs::read_link(&binary).is_ok_and(|path| path.to_string_lossy().ends_with(DELETED));
    wait_until(RESTART_TIMEOUT, POLL_INTERVAL, || !is_old());
    systemctl(&["restart", unit]).map(drop)
}

fn main_process_id(unit: &str) -> io::Result<String> {
    Ok(systemctl(&["show", "--property=MainPID", "--value", unit])?.trim().to_owned())
}

/// A daemon whose binary was replaced.
struct OldDaemon {
    process: RunningProcess,
    /// The path of the new binary.
    program: PathBuf,
}

impl OldDaemon {
    /// Returns `Some` if `process` is a cnm daemon whose binary was replaced. The daemon must either run as root
    /// outside of containers, or be a rootless user's `cnm-resolver`.
    fn of_process(process: RunningProcess) -> Option<Self> {
        let program = deleted_binary(&process)?;
        let is_daemon = match program.file_name()?.to_str()? {
            resolver_client::PROGRAM | "overlay-agent" => true,
            // Leave the reference plugin's DHCP daemon alone: it does not switch.
            "dhcp" | "cnm-plugins" => {
                process.arguments().first()? == "daemon" && is_own_binary(&process.path("exe")).ok()?
            }
            _ => false,
        };
        if !is_daemon {
            return None;
        }

        // The process may run in a container that has its own cnm at the same path, and must then be left alone. So
        // check that `program` is the same file on the host as in the process's root file system (`/proc/PID/root`).
        let has_same_binary = is_same_file(&program, &process.path(&format!("root{}", program.display())));
        let runs_as_root = process.status("Uid")?.split_whitespace().next()? == "0";
        let is_host_daemon_or_user_resolver = if runs_as_root {
            // A root daemon counts only if it is in the host's namespaces. A systemd service counts even if it has
            // its own mount namespace, because settings like `ProtectHome=` create one.
            process.shares_namespace("user")
                && process.shares_namespace("net")
                && (process.shares_namespace("mnt") || is_main_process_of_service(&process))
        } else {
            // Of other users' daemons, only the resolver counts, which rootless users run for their containers.
            program.ends_with(resolver_client::PROGRAM)
        };
        // Another project may have installed its own program at the same path.
        let is_own = has_same_binary
            && is_host_daemon_or_user_resolver
            && process.shares_namespace("pid")
            && is_own_daemon(&program);
        is_own.then_some(Self { process, program })
    }

    fn is_still_old(&self) -> bool {
        deleted_binary(&self.process).is_some()
    }
}

/// Returns the former path of a process's binary, if the binary was deleted or replaced.
fn deleted_binary(process: &RunningProcess) -> Option<PathBuf> {
    Some(fs::read_link(process.path("exe")).ok()?.to_str()?.strip_suffix(DELETED)?.into())
}

/// Whether `process` is the main process of a systemd service.
fn is_main_process_of_service(process: &RunningProcess) -> bool {
    let Some(unit) = process.service() else { return false };
    has_systemd() && main_process_id(&unit).is_ok_and(|id| id == process.id().to_string())
}
