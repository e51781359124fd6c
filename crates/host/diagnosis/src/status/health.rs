//! The part of `cnm status` that checks whether the health of containers is up to date.

use cni_protocol::Error;
use model::{Problem, Readiness};
use networks::readiness::{engine_problem, is_health_followed};
use resolver_client::Directory;
use system::message::short_list;

use super::findings::Findings;

const MAX_NAMED_CONTAINERS: usize = 5;
/// The engines whose health checks the watcher reads, each with a command that shows what is wrong with it.
const ENGINES: [(&str, &str); 2] = [("Docker", "systemctl status docker"), ("podman", "podman ps")];

/// Adds a warning if the watcher cannot read an engine's health checks, or if containers wait for a stopped watcher.
pub(super) fn examine(findings: &mut Findings) {
    let outcome = if is_health_followed() { examine_engines(findings) } else { examine_unfollowed(findings) };
    findings.record_check("that the health of containers is up to date", outcome);
}

fn examine_engines(findings: &mut Findings) -> Result<(), Error> {
    for (engine, command) in ENGINES {
        if let Some(reason) = engine_problem(engine)? {
            findings.add(Problem::warning(
                format!("{engine}'s containers keep their last health, because its checks cannot be read: {reason}"),
                format!("see `{command}`; cnm continues by itself when {engine} answers"),
            ));
        }
    }
    Ok(())
}

fn examine_unfollowed(findings: &mut Findings) -> Result<(), Error> {
    let directory = Directory::unlocked();
    let mut names = Vec::new();
    for network in directory.list_networks()? {
        let containers = directory.network_file(&network)?.unwrap_or_default();
        let unready = containers.containers().filter(|one| one.is_local && one.readiness > Readiness::Drained);
        names.extend(unready.filter_map(|container| container.names.into_iter().next()));
    }
    if !names.is_empty() {
        findings.add(Problem::warning(
            format!(
                "no health checks are read while cnm-repair.service is stopped, so these containers stay not ready: {}",
                short_list(&names, MAX_NAMED_CONTAINERS)
            ),
            "start it with: systemctl start cnm-repair",
        ));
    }
    Ok(())
}
