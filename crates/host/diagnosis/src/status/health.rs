//! The part of `cnm status` that checks whether services are ready, and whether the health of containers is up to date.

use agent_protocol::status::Status;
use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use model::{Problem, Readiness};
use networks::readiness::{engine_problem, is_health_followed};
use resolver_client::Directory;
use system::message::short_list;

use super::findings::Findings;
use crate::services::{add_lost_replicas, read_services, set_hosts};

const MAX_NAMED_CONTAINERS: usize = 5;
/// The engines whose health checks the watcher reads, each with a command that shows what is wrong with it.
const ENGINES: [(&str, &str); 2] = [("Docker", "systemctl status docker"), ("podman", "podman ps")];

/// Adds a warning if the watcher cannot read an engine's health checks, or if containers wait for a stopped watcher.
pub(super) fn examine(findings: &mut Findings) {
    let outcome = if is_health_followed() { examine_engines(findings) } else { examine_unfollowed(findings) };
    findings.record_check("that the health of containers is up to date", outcome);
}

/// Adds a warning for each service of the `networks` that has no ready replica. `status` is the agent's.
pub(super) fn examine_services(findings: &mut Findings, networks: &[NetworkConfig], status: Option<&Status>) {
    for network in networks.iter().map(|network| &network.name) {
        let mut services = match read_services(network) {
            Ok(services) => services,
            Err(error) => {
                findings.record_failure(&format!("the services of network {network}"), &error);
                continue;
            }
        };
        if let Some(status) = status {
            set_hosts(&mut services, network, status);
            add_lost_replicas(&mut services, network, status);
        }

        for service in services.iter().filter(|service| service.count_ready() == 0) {
            let lost = service.lost.iter().map(ToString::to_string);
            let replicas = Vec::from_iter(lost.chain(service.replicas.iter().map(ToString::to_string)));
            let mut msg = format!("service {} has no ready replica (0 of {})", service.name, service.count_known());
            if !replicas.is_empty() {
                msg = format!("{msg}: {}", short_list(&replicas, MAX_NAMED_CONTAINERS));
            }
            let advice = "look at its containers, or start another replica";
            findings.add_warning(network, Error::config(msg).with_details(advice));
        }
    }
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
        let names = short_list(&names, MAX_NAMED_CONTAINERS);
        let msg = format!(
            "no health checks are read while cnm-repair.service is stopped, so these containers stay not ready: {names}"
        );
        findings.add(Problem::warning(msg, "start it with: systemctl start cnm-repair"));
    }
    Ok(())
}
