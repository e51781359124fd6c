//! The steps of the random test that create and remove networks as `cnm` does, and what must be true after them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use agent_protocol::{LinkSettings, OverlayDefinition, Request, Response};
use serde_json::Value;
use tokio::time::sleep;

use super::{SECOND, problems};
use crate::agent::simulation::Simulation;
use crate::clock::unix_time;
use crate::networks::Vni;

/// How many names the steps use.
pub(super) const NETWORKS: u8 = 2;

/// Creates a network, unless the host has it, or its agent does not run. The cluster's port is binding unless the
/// network was removed somewhere.
pub(super) async fn create(simulation: &Simulation, host: usize, number: u8, port: u16) {
    if !simulation.is_running(host) || own_port(simulation, host, number).is_some() {
        return;
    }
    let (current, binding) = find(simulation, host, number).await;
    let port = current.as_ref().filter(|_| binding).map_or(port, |current| current.port);
    let version = current.map_or(1, |current| current.version.unwrap() + u64::from(current.port != port));

    let definition = LinkSettings { name: name(number), port, mtu: 1450, subnets: [].into(), encrypted: false };
    let mut network = OverlayDefinition::default().with_links(vni(number), &definition);
    network.version = Some(version);
    network.options = Some(BTreeMap::new());
    network.created = Some(unix_time());
    simulation.ask(host, Request::Define(network)).await;
}

/// Removes a network. The agent need not run.
pub(super) async fn remove(simulation: &Simulation, host: usize, number: u8) {
    // A removal also applies to hosts that the removing host has never heard of, because they count as former members.
    let saved = fs::read(simulation.state_directory(host).join("hosts.json")).unwrap_or_default();
    if serde_json::from_slice::<Vec<Value>>(&saved).unwrap_or_default().len() + 1 < simulation.kernels.len() {
        return;
    }
    let _ = fs::remove_file(claim_file(simulation, host, number));
    if simulation.is_running(host) {
        simulation.ask(host, Request::Forget { name: name(number) }).await;
    }
}

/// Checks that all hosts know the same definition, and that exactly the hosts that differ from it or from another host
/// report a problem. Then removes the networks everywhere, after which no host knows them.
pub(super) async fn check_and_resolve_conflicts(simulation: &Simulation) {
    let hosts = 0..simulation.kernels.len();
    for number in 0..NETWORKS {
        let mut found = BTreeSet::new();
        for host in hosts.clone() {
            // An agent does not offer a network that only its own host has.
            let offered = find(simulation, host, number).await.0.map(|network| u64::from(network.port));
            found.insert(offered.or(own_port(simulation, host, number)));
        }
        assert_eq!(found.len(), 1, "the hosts disagree about {}: {found:?}", name(number));

        let ports = hosts.clone().filter_map(|host| Some((host, own_port(simulation, host, number)?)));
        let ports: BTreeMap<usize, u64> = ports.collect();
        for (&host, port) in &ports {
            let status = simulation.status(host).await;
            let reported = status.problems.iter().filter(|problem| problem.vni == Some(vni(number))).count();
            let other_hosts = ports.values().filter(|other| *other != port).count();
            let expected = other_hosts.max(usize::from(!found.contains(&Some(*port))));
            assert_eq!(reported, expected, "host{host} of {ports:?}: {:?}", problems(&status));
        }
    }

    for (host, number) in hosts.clone().flat_map(|host| (0..NETWORKS).map(move |number| (host, number))) {
        remove(simulation, host, number).await;
    }
    sleep(SECOND * 5).await;
    for (host, number) in hosts.flat_map(|host| (0..NETWORKS).map(move |number| (host, number))) {
        assert_eq!(find(simulation, host, number).await, (None, false), "host{host}");
    }
}

pub(super) async fn find(simulation: &Simulation, host: usize, number: u8) -> (Option<OverlayDefinition>, bool) {
    match simulation.ask(host, Request::Find { name: name(number) }).await {
        Response::Network { network, binding } => (network, binding),
        response => panic!("{response:?} is no network"),
    }
}

/// Returns the UDP port with which a host has a network.
fn own_port(simulation: &Simulation, host: usize, number: u8) -> Option<u64> {
    let saved: Value = serde_json::from_slice(&fs::read(claim_file(simulation, host, number)).ok()?).unwrap();
    saved["own"]["claim"]["network"]["port"].as_u64()
}

fn claim_file(simulation: &Simulation, host: usize, number: u8) -> PathBuf {
    simulation.state_directory(host).join(format!("{}.json", vni(number)))
}

pub(super) fn name(number: u8) -> String {
    format!("created{number}")
}

pub(super) fn vni(number: u8) -> Vni {
    100 + Vni::from(number)
}
