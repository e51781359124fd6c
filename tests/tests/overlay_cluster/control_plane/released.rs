//! `overlay-agent` in a cluster with a released agent.

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::{Plugins, eventually};

use super::Fabric;
use super::ingress::updates::wait_for_closed_ports;
use super::ingress::{Service, portmap};
use super::limits::assert_aliases_hide_no_container;

#[test]
fn the_version_of_each_host_is_shown() {
    let cluster = Cluster::build(Plan::hosts(3));
    let mut agents = Agents::configure(&cluster);
    [1, 2].into_iter().for_each(|number| agents.restart(cluster.host(number)));
    agents.restart_with(cluster.host(3), &Plugins::last_release());

    let expected = [env!("CARGO_PKG_VERSION"), env!("CARGO_PKG_VERSION"), Plugins::LAST_RELEASE];
    eventually("the versions are known", || {
        let status = agents.status(cluster.host(1));
        let versions = [&status["version"], &status["hosts"][0]["version"], &status["hosts"][1]["version"]];
        if versions == expected { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
fn an_agent_of_the_last_release_shares_ports_with_a_new_one() {
    let mut service = Service::with_hosts(2);
    service.start(1, "new");
    service.start(2, "old");
    service.fabric.plane.restart_with(service.fabric.cluster.host(2), &Plugins::last_release());
    let closed = service.fabric.attach(1, "closed");
    service.fabric.host(1).add(&portmap("overlay").prev_result(&closed.result), &closed.sandbox).succeeds();
    wait_for_closed_ports(&service, 1, 2);
    service.assert_answers(1, Family::V4, false, &["new", "old"]);

    let _server = NamedServer::start(&closed.sandbox, 80, "closed");
    service.assert_answers(2, Family::V4, false, &["new", "old", "closed"]);
    service.fabric.plane.restart(service.fabric.cluster.host(2));
    service.stop("new");
    service.assert_answers(2, Family::V4, false, &["old", "closed"]);
}

#[test]
fn thousands_of_aliases_hide_no_container_from_released_agents() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    fabric.plane.restart_with(fabric.cluster.host(3), &Plugins::last_release());
    assert_aliases_hide_no_container(&fabric, &containers[0]);
}
