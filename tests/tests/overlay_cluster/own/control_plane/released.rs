//! `overlay-agent` in a cluster with a released agent.

use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::{Plugins, eventually};

#[test]
fn the_version_of_each_host_is_shown() {
    let cluster = Cluster::build(Plan::hosts(3));
    let mut agents = Agents::configure(&cluster);
    [1, 2].into_iter().for_each(|number| agents.restart(cluster.host(number)));
    agents.restart_with(cluster.host(3), &Plugins::released("1d1cf5d"));

    let expected = [env!("CARGO_PKG_VERSION"), env!("CARGO_PKG_VERSION"), "0.1.0"];
    eventually("the versions are known", || {
        let status = agents.status(cluster.host(1));
        let versions = [&status["version"], &status["hosts"][0]["version"], &status["hosts"][1]["version"]];
        if versions == expected { Ok(()) } else { Err(status.to_string()) }
    });
}
