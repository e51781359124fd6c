//! Makes cnm's running daemons switch to their new binaries after an upgrade. The daemons are `cnm-resolver`, the DHCP
//! daemon and `overlay-agent`.
//!
//! A process counts as old while `/proc/PID/exe` shows that its binary is deleted. Since version 0.2.0, each daemon
//! notices that by itself and executes the new binary. This module waits for the daemons to do so, and then restarts
//! any daemon that is still old.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::Error;
use system::daemon::{UPGRADE_INTERVAL, has_systemd};
use system::file::is_same_file;
use system::programs::{is_own_binary, is_own_daemon};
use system::running::{self, RunningProcess, Signal};
use system::upgrade::Relaunch;
use system::wait::wait_until;

use super::units::{AGENT_UNIT, REPAIR_UNIT, is_active, systemctl};

/// How long to wait for a daemon to come back with its new binary. The timeout applies in two cases:
///
/// - The daemon is expected to execute the new binary by itself.
/// - cnm has stopped the daemon, and a process supervisor, such as runit, may restart it.
const RESTART_TIMEOUT: Duration = UPGRADE_INTERVAL.saturating_mul(3);
/// How long a new process of `cnm-resolver` may need to take over the old process's sockets.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to poll the daemons' processes. No event reports that a process has executed a new binary.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the kernel appends to the target of `/proc/PID/exe` when the binary is deleted or replaced.
const DELETED: &str = " (deleted)";

/// Restarts cnm's active systemd services, and makes each daemon that runs an old binary switch to the new one. Returns
/// the daemons that have switched, each as `PATH (process PID)`.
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
        let result = if daemon.is_still_old() { daemon.replace() } else { Ok(()) };
        match result {
            Ok(()) => replaced.push(name),
            Err(error) => eprintln!("warning: {name} still runs the previous version: {error}; restart that process"),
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DaemonKind {
    Resolver,
    Dhcp,
    Agent,
}

/// A daemon whose binary was replaced.
struct OldDaemon {
    kind: DaemonKind,
    process: RunningProcess,
    /// The path of the new binary.
    program: PathBuf,
}

impl OldDaemon {
    /// Returns `Some` if `process` is a cnm daemon whose binary was replaced. The daemon must either run as root
    /// outside of containers, or be a rootless user's `cnm-resolver`.
    fn of_process(process: RunningProcess) -> Option<Self> {
        let mut program = deleted_binary(&process)?;
        let kind = match program.file_name()?.to_str()? {
            resolver_client::PROGRAM => DaemonKind::Resolver,
            "overlay-agent" => DaemonKind::Agent,
            "dhcp" | "cnm-plugins" if process.arguments().first()? == "daemon" => DaemonKind::Dhcp,
            _ => return None,
        };
        if kind == DaemonKind::Dhcp {
            // Leave the reference plugin's DHCP daemon alone: a restart would lose its leases.
            if !is_own_binary(&process.path("exe")).ok()? {
                return None;
            }
            // Start the new daemon under the name `dhcp`, because the multicall binary `cnm-plugins` selects the plugin
            // by the name under which it is started.
            program.set_file_name("dhcp");
        }

        // The process may run in a container that has its own cnm at the same path, and must then be left alone. So
        // check that `program` is the same file on the host as in the process's root file system (`/proc/PID/root`).
        let has_same_binary = is_same_file(&program, &process.path(&format!("root{}", program.display())));
        let runs_as_root = process.status("Uid")?.split_whitespace().next()? == "0";
        let is_host_daemon_or_user_resolver = if runs_as_root {
            // Replace a root daemon only if it is in the host's namespaces. A systemd service counts even if it has
            // its own mount namespace, because settings like `ProtectHome=` create one.
            process.shares_namespace("user")
                && process.shares_namespace("net")
                && (process.shares_namespace("mnt") || service_with_main_process(&process).is_some())
        } else {
            // Of other users' daemons, replace only the resolver, which rootless users run for their containers.
            kind == DaemonKind::Resolver
        };
        // Another project may have installed its own program at the same path.
        let is_replaceable = has_same_binary
            && is_host_daemon_or_user_resolver
            && process.shares_namespace("pid")
            && is_own_daemon(&program);
        is_replaceable.then_some(Self { kind, process, program })
    }

    fn is_still_old(&self) -> bool {
        deleted_binary(&self.process).is_some()
    }

    /// Restarts the daemon with its new binary.
    ///
    /// COMPAT(0.1.0): this is needed for daemons of 0.1.0 and older, which do not notice that their binary was
    /// replaced.
    fn replace(&self) -> io::Result<()> {
        let Self { kind, process, program } = self;
        // Start the new resolver while the old one still runs. The new resolver takes over the sockets, and then
        // terminates the old process.
        if *kind == DaemonKind::Resolver && process.shares_namespace("user") {
            return resolver_client::start_resolver(program).map_err(io::Error::other);
        }
        // Here, the old resolver runs in a different user namespace than this process, so it belongs to a rootless
        // user. Start the new resolver as that user, and in the old resolver's namespaces.
        if *kind == DaemonKind::Resolver {
            Relaunch::of(process, program)?.start()?;
            let has_ended = wait_until(TAKEOVER_TIMEOUT, POLL_INTERVAL, || !self.is_still_old());
            return if has_ended {
                Ok(())
            } else {
                Err(io::Error::other("the new DNS resolver has not taken over the old one's sockets"))
            };
        }
        if let Some(unit) = service_with_main_process(process) {
            return systemctl(&["restart", &unit]).map(drop);
        }

        let arguments = process.arguments();
        let relaunch = Relaunch::of(process, program)?;
        process.end(Signal::SIGTERM)?;
        let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
        if let ["daemon", "-socketpath", socket, "-listener", _] = words[..] {
            // COMPAT(0.1.0): only that release's plugin `dhcp` passes `-listener`, when it starts its daemon on demand.
            // Start the new daemon as the current plugin does, without that argument.
            return dhcp::start_daemon(program, Path::new(socket));
        }

        // A process supervisor, such as runit, may restart the daemon that was just stopped, so wait for a new process.
        // If none appears, assume that the daemon was started by hand, and relaunch it.
        let is_successor = |other: RunningProcess| {
            is_same_file(&other.path("exe"), program) && other.shares_namespace("net") && other.arguments() == arguments
        };
        let is_restarted = wait_until(RESTART_TIMEOUT, POLL_INTERVAL, || {
            running::list().is_ok_and(|mut processes| processes.any(is_successor))
        });
        if is_restarted { Ok(()) } else { relaunch.start() }
    }
}

/// Returns the former path of a process's binary, if the binary was deleted or replaced.
fn deleted_binary(process: &RunningProcess) -> Option<PathBuf> {
    Some(fs::read_link(process.path("exe")).ok()?.to_str()?.strip_suffix(DELETED)?.into())
}

/// Returns the name of the systemd service that has `process` as its main process.
fn service_with_main_process(process: &RunningProcess) -> Option<String> {
    let unit = process.service()?;
    if !has_systemd() {
        return None;
    }
    (main_process_id(&unit).ok()? == process.id().to_string()).then_some(unit)
}
