//! What the tests of overlays with podman and with Docker have in common.

use std::collections::BTreeSet;

use cnm_runtime_tests::Machine;
use cnm_tests::cluster::{Cluster, Family};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Host, Running, Sandbox, eventually};

/// Starts `overlay-agent` in the PID namespace of a machine. It ends with the machine, so drop the result later.
pub(crate) fn start_agent(machine: &Machine<&Host>) -> Running {
    let program = machine.plugins().program("overlay-agent").display().to_string();
    machine.start_with_env(&[], &program, &["--config", "/run/overlay-agent.toml"])
}

/// Checks that the port of each host leads to these containers on all hosts, and that they see the address of the
/// client.
#[track_caller]
pub(crate) fn assert_every_host_publishes(cluster: &Cluster, containers: &[(&str, Sandbox)]) {
    let _servers: Vec<NamedServer> =
        containers.iter().map(|(name, container)| NamedServer::start(container, 80, name)).collect();
    let client = cluster.outside_address(Family::V4);
    let expected: BTreeSet<String> = containers.iter().map(|(name, _)| format!("{name} {client}")).collect();
    for host in cluster.hosts() {
        let target = (host.address(Family::V4, 0), 8080).into();
        eventually(&format!("all containers answer at {target}"), || {
            let answers: BTreeSet<String> = (0..40).map(|_| ask(cluster.outside(), target, false)).collect();
            if answers == expected { Ok(()) } else { Err(format!("{answers:?}")) }
        });
    }
}
