//! The steps of the random test that create and remove networks as `cnm` does, and what must be true after them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use agent_protocol::{CreateFlags, Creator, LinkSettings, OverlayDefinition, Request, Response};
use serde_json::Value;
use tokio::time::sleep;

use super::{SECOND, problems};
use crate::agent::simulation::Simulation;
use crate::networks::Vni;

/// How many names the steps use.
pub(super) const NETWORKS: u8 = 2;

/// Creates a network, unless the host has it, or its agent does not run. The cluster's port is binding unless the
/// network was removed somewhere.
pub(super) async fn create(simulation: &Simulation, host: usize, number: u8, port: u16) {
    if !simulation.is_running(host) || own(simulation, host, number, "port").is_some() {
        return;
    }
    let (current, binding) = find(simulation, host, number).await;
    let port = current.as_ref().filter(|_| binding).map_or(port, |current| current.port);
    let version = current.map_or(1, |current| current.version.unwrap() + u64::from(current.port != port));

    let definition = LinkSettings { name: name(number), port, mtu: 1450, subnets: [].into(), encrypted: false };
    let (version, creator) = (Some(version), Some(Creator::Cnm(CreateFlags::default())));
    let network = OverlayDefinition { version, creator, ..OverlayDefinition::new(vni(number), &definition) };
    simulation.ask(host, Request::Define(network)).await;
}

/// Removes a network. The agent need not run.
pub(super) async fn remove(simulation: &Simulation, host: usize, number: u8) {
    let _ = fs::remove_file(claim_file(simulation, host, number));
    if simulation.is_running(host) {
        simulation.ask(host, Request::Forget { name: name(number) }).await;
    }
}

/// Checks that the hosts without a network would all get the same, and that each host with it names all that differ.
/// Then removes the networks everywhere, after which no host knows them.
pub(super) async fn check_and_resolve_conflicts(simulation: &Simulation) {
    let hosts = 0..simulation.kernels.len();
    for number in 0..NETWORKS {
        let ports = hosts.clone().filter_map(|host| Some((host, own(simulation, host, number, "port")?)));
        let ports: BTreeMap<usize, u64> = ports.collect();

        let mut found = Vec::new();
        for host in hosts.clone().filter(|host| !ports.contains_key(host)) {
            // The cluster's definition is not binding for a host that has removed the network.
            found.push(find(simulation, host, number).await.0);
        }
        found.dedup();
        assert!(found.len() <= 1, "the hosts disagree: {found:?}");
        if let Some(network) = found.first().filter(|_| !ports.is_empty()) {
            let port = network.as_ref().map(|network| u64::from(network.port));
            // The newest definition outlives a host that has removed it while its agent was stopped.
            let version = network.as_ref().and_then(|network| network.version);
            let is_newest = ports.keys().all(|host| own(simulation, *host, number, "version") < version);
            assert!(is_newest || ports.values().any(|own| Some(*own) == port), "no host has {network:?}: {ports:?}");
        }

        for (&host, port) in &ports {
            let status = simulation.status(host).await;
            let reported = status.problems.iter().filter(|problem| problem.vni == Some(vni(number))).count();
            let different = ports.values().filter(|other| *other != port).count();
            assert_eq!(reported, different, "host{host} of {ports:?}: {:?}", problems(&status));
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

async fn find(simulation: &Simulation, host: usize, number: u8) -> (Option<OverlayDefinition>, bool) {
    match simulation.ask(host, Request::Find { name: name(number) }).await {
        Response::Network { network, binding } => (network, binding),
        response => panic!("{response:?} is no network"),
    }
}

/// Returns a number in the definition with which a host has a network.
fn own(simulation: &Simulation, host: usize, number: u8, key: &str) -> Option<u64> {
    let saved: Value = serde_json::from_slice(&fs::read(claim_file(simulation, host, number)).ok()?).unwrap();
    saved["own"]["claim"]["network"][key].as_u64()
}

fn claim_file(simulation: &Simulation, host: usize, number: u8) -> PathBuf {
    simulation.state_directory(host).join(format!("{}.json", vni(number)))
}

fn name(number: u8) -> String {
    format!("created{number}")
}

fn vni(number: u8) -> Vni {
    100 + Vni::from(number)
}
