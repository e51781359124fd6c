//! The daemons and systemd units of this host, except `overlay-agent`.

use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use serde::Serialize;
use system::daemon::has_systemd;
use system::programs::systemctl;
use system::running;

use super::findings::{Findings, Problem};
use crate::cluster::agent;
use crate::daemon_socket::{Listener, OnDemandDaemon, on_demand_daemons};

/// A daemon of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Daemon {
    /// The name of its binary or unit.
    pub name: &'static str,
    /// `running`, `failed`, `stopped`, or `not needed`.
    pub state: &'static str,
}

/// Lists the daemons. If a container lacks its resolver or its lease, its CHECK reports that.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig]) -> Vec<Daemon> {
    let mut daemons = Vec::new();
    for OnDemandDaemon { name, socket, .. } in on_demand_daemons() {
        let state = match Listener::at(&socket) {
            Listener::Running(_) => "running",
            Listener::Killed => "stopped",
            Listener::Absent => "not needed",
        };
        daemons.push(Daemon { name, state });
    }

    let is_watching = running::list().is_ok_and(|mut processes| {
        processes.any(|process| {
            let arguments = process.arguments();
            ["repair", "--watch"].iter().all(|word| arguments.iter().any(|other| other == word))
                && process.shares_namespace("net")
        })
    });
    daemons.push(examine_unit(findings, "cnm-repair.service", is_watching, false));
    if has_systemd() && networks.iter().any(|network| network.metadata.origin == Origin::Docker) {
        let unit = "cnm-overlay.socket";
        daemons.push(examine_unit(findings, unit, systemctl(&["is-active", unit]).is_ok(), true));
    }
    findings.note("daemons", Ok(()));
    daemons
}

/// Reports a systemd unit that has failed, or that `is_required` for containers and does not run.
fn examine_unit(findings: &mut Findings, name: &'static str, is_running: bool, is_required: bool) -> Daemon {
    if is_running {
        return Daemon { name, state: "running" };
    }

    let advice = format!("see `journalctl -u {name}`, and start it with: systemctl enable --now {name}");
    let Some(reason) = agent::failure_in_journal(name) else {
        findings.problems.extend(is_required.then(|| Problem::new(format!("{name} is stopped"), advice)));
        return Daemon { name, state: "stopped" };
    };
    findings.add(Problem::new(format!("{name} has failed: {reason}"), advice), is_required);
    Daemon { name, state: "failed" }
}
