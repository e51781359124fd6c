//! Tests of whole agents in the simulation. All times are virtual.

mod attacks;
mod claims;
mod cost;
mod cut_off;
mod definitions;
mod differences;
mod files;
mod gossip;
mod ingress;
mod moves;
mod nat;
mod paths;
mod random;
mod scale;
mod state;
mod status;
mod tables;

use std::time::Duration;

use agent_protocol::status::Status;
use tokio::time::sleep;

use super::simulation::{Simulation, container_address, simulate};
use crate::networks::Vni;

const SECOND: Duration = Duration::from_secs(1);
/// The time in which a change reaches the tables of other hosts. Any timer that could replace a lost wake-up is longer.
const AT_ONCE: Duration = Duration::from_millis(80);
const VNI: Vni = 7;
const NONE: [&str; 0] = [];

/// Runs a test with hosts that each have had a container in the network [`VNI`] for some seconds.
fn with_containers(hosts: usize, test: impl AsyncFnOnce(&mut Simulation)) {
    simulate(0, hosts, async |simulation| {
        (0..hosts).for_each(|host| connect(simulation, host, 0));
        simulation.settle(SECOND * 3).await;
        sleep(SECOND * 4).await;
        test(simulation).await;
    });
}

fn connect(simulation: &Simulation, host: usize, number: u16) {
    simulation.kernels[host].connect(VNI, container_address(VNI, host, number));
}

fn disconnect(simulation: &Simulation, host: usize, number: u16) {
    simulation.kernels[host].disconnect(VNI, container_address(VNI, host, number));
}

/// Checks that a host has just got a heartbeat of each other host.
async fn assert_all_alive(simulation: &Simulation, host: usize) {
    let hosts = simulation.status(host).await.hosts;
    assert_eq!(hosts.len(), simulation.kernels.len() - 1);
    assert!(hosts.iter().all(|other| other.silence_seconds < 1.3), "host{host}: {hosts:?}");
}

/// Returns the problems that `cnm status` shows: the agent's problems, and the hosts that are not alive.
fn problems(status: &Status) -> Vec<String> {
    let absent = status.hosts.iter().filter(|host| !host.alive);
    let absent = absent.map(|host| format!("{} is {}", host.name, if host.down { "down" } else { "unreachable" }));
    status.problems.iter().map(|problem| problem.msg.clone()).chain(absent).collect()
}
