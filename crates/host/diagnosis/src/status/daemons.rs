//! The part of `cnm status` that checks cnm's daemons and systemd units on this host, except `overlay-agent`.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::is_rootless_podman;
use model::{Problem, Severity};
use networks::cluster::agent;
use networks::daemon_socket::{Listener, OnDemandDaemon, on_demand_daemons};
use serde::Serialize;
use system::daemon::has_systemd;
use system::programs::systemctl;
use system::running;

use super::findings::Findings;

/// The state of one of cnm's daemons on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Daemon {
    /// The name of the daemon's binary or systemd unit.
    pub name: &'static str,
    /// `running`, `failed`, `stopped`, `not needed`, or `unknown`.
    pub state: &'static str,
}

/// Returns the state of each daemon, and adds a problem to `findings` for each failed systemd unit.
///
/// This function adds no problem for a stopped DNS or DHCP daemon. If a container needs that daemon, the container's
/// CHECK fails, and `cnm status` reports that failure instead.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig]) -> Vec<Daemon> {
    let mut daemons = Vec::new();
    for OnDemandDaemon { name, socket, .. } in on_demand_daemons() {
        // Plugins start these daemons on demand, so a missing socket is normal.
        let state = match Listener::at(&socket) {
            Listener::Running(_) => "running",
            Listener::Dead => "stopped",
            Listener::Absent => "not needed",
            Listener::Unknown => "unknown",
        };
        daemons.push(Daemon { name, state });
    }

    let name = "cnm-repair.service";
    // The daemons above are the user's own. The units below are root's.
    if is_rootless_podman() {
        daemons.push(Daemon { name, state: "unknown" });
        return daemons;
    }

    // `cnm repair --watch` may run without its systemd unit, so search the processes instead of asking systemd.
    let is_watching = running::list().map(|mut processes| {
        processes.any(|process| {
            let arguments = process.arguments();
            ["repair", "--watch"].iter().all(|word| arguments.iter().any(|other| other == word))
                && process.shares_namespace("net")
        })
    });
    let state = if matches!(is_watching, Ok(true)) {
        "running"
    } else {
        examine_inactive_unit(findings, name, Severity::Warning)
    };
    daemons.push(Daemon { name, state });
    if has_systemd() && networks.iter().any(|network| network.metadata.origin == Origin::Docker) {
        let name = "cnm-overlay.socket";
        let is_active = systemctl(&["is-active", name]).is_ok();
        let state = if is_active { "running" } else { examine_inactive_unit(findings, name, Severity::Error) };
        daemons.push(Daemon { name, state });
    }
    findings.record_check("daemons", is_watching.map(drop).map_err(|error| Error::io("list", "/proc", error)));
    daemons
}

/// Returns the state of a systemd unit that is not running: `failed` or `stopped`. Adds a problem to `findings` if the
/// unit has failed, or if containers need it. `severity` is `Error` for a unit that containers need.
fn examine_inactive_unit(findings: &mut Findings, name: &str, severity: Severity) -> &'static str {
    let advice = format!("see `journalctl -u {name}`, and start it with: systemctl enable --now {name}");
    let Some(reason) = agent::failure_in_journal(name) else {
        if severity == Severity::Error {
            findings.add(Problem::error(format!("{name} is stopped"), advice));
        }
        return "stopped";
    };

    findings.add(Problem::new(severity, format!("{name} has failed: {reason}"), advice));
    "failed"
}
