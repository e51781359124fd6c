//! `overlay-agent` in a cluster with a released agent.

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::{Plugins, eventually};

use super::Fabric;
use super::ingress::updates::wait_for_closed_ports;
use super::ingress::{Service, portmap};
use super::limits::assert_aliases_hide_no_container;
use super::names::Hosts;
use super::services::{self, CREATE_NETWORK, RESOLVER};

#[test]
fn the_version_of_each_host_is_shown() {
    let cluster = Cluster::build(Plan::hosts(3));
    let mut agents = Agents::configure(&cluster);
    [1, 2].into_iter().for_each(|number| agents.restart(cluster.host(number)));
    agents.restart_with(cluster.host(3), &Plugins::released("0.1.0-beta"));

    let expected = [env!("CARGO_PKG_VERSION"), env!("CARGO_PKG_VERSION"), "0.1.0"];
    eventually("the versions are known", || {
        let status = agents.status(cluster.host(1));
        let versions = [&status["version"], &status["hosts"][0]["version"], &status["hosts"][1]["version"]];
        if versions == expected { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
fn an_agent_of_0_1_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.1.0");
}

#[test]
fn an_agent_of_0_2_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.2.0");
}

#[test]
fn an_agent_of_0_3_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.3.0");
}

#[test]
fn an_agent_of_0_4_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.4.0");
}

#[test]
fn an_agent_of_0_5_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.5.0");
}

#[test]
fn an_agent_of_0_6_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.6.0");
}

#[test]
fn an_agent_of_0_7_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.7.0");
}

#[test]
fn an_agent_of_0_9_0_shares_ports_with_a_new_one() {
    assert_ports_are_shared("0.9.0");
}

fn assert_ports_are_shared(version: &str) {
    let mut service = Service::with_hosts(2);
    service.start(1, "new");
    service.start(2, "old");
    service.fabric.plane.restart_with(service.fabric.cluster.host(2), &Plugins::released(version));
    let closed = service.fabric.attach(1, "closed");
    service.fabric.host(1).add(&portmap("overlay").prev_result(&closed.result), &closed.sandbox).succeeds();
    wait_for_closed_ports(&service, 1, 2);
    service.assert_answers(1, Family::V4, false, &["new", "old"]);

    // An agent of 0.1.0 reads a record with the flag for a closed port, and ignores the flag.
    let _server = NamedServer::start(&closed.sandbox, 80, "closed");
    service.assert_answers(2, Family::V4, false, &["new", "old", "closed"]);
    service.fabric.plane.restart(service.fabric.cluster.host(2));
    service.stop("new");
    service.assert_answers(2, Family::V4, false, &["old", "closed"]);
}

#[test]
fn thousands_of_aliases_hide_no_container_from_released_agents() {
    let mut fabric = Fabric::<Agents>::with_hosts(11);
    let containers = fabric.attach_everywhere();
    for (host, version) in
        (3..).zip(["0.1.0", "0.1.0-beta", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"])
    {
        fabric.plane.restart_with(fabric.cluster.host(host), &Plugins::released(version));
    }
    assert_aliases_hide_no_container(&fabric, &containers[0]);
}

#[test]
fn replicas_on_a_host_with_0_4_0_count_as_ready() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let mut agents = Agents::start(&cluster);
    let (new_host, old_host) = (cluster.host(1), cluster.host(2));
    let released = Plugins::released("0.4.0");
    agents.restart_with(old_host, &released);
    let program = format!("env CNI_PATH={} {}", released.directory(), released.program("cnm").display());
    let old_cnm = |line: &str| old_host.run(&format!("{program} {line}"));

    new_host.cnm(CREATE_NETWORK);
    old_cnm(CREATE_NETWORK);
    let (_server, new) = services::start_replica(new_host, "new");
    let old = old_host.sandbox("old");
    old_cnm("connect shop old --alias api");
    let _old_server = NamedServer::start(&old, services::PORT, "old");
    let addresses = services::virtual_addresses(&new);
    services::assert_answers(&new, addresses, &["new", "old"]);

    new_host.cnm("drain new");
    services::assert_answers(&new, addresses, &["old"]);
    // The old host's DNS ignores readiness, but still has the drained replica's names.
    assert_eq!(old.resolve(RESOLVER, "api").map(|addresses| addresses.len()), Ok(4));
    agents.wait_for_no_problems(old_host);
}

#[test]
fn the_resolver_and_the_agent_of_0_4_0_share_the_name_files_with_new_ones() {
    let (mut hosts, released) = (Hosts::new(), Plugins::released("0.4.0"));
    let with_old_resolver = hosts.attach_with(&released, 1, "one", "web");
    let healthy = hosts.attach(2, "two", "db");
    let unhealthy = hosts.attach(3, "three", "db");
    let both = [healthy.ip, unhealthy.ip];
    let wait_for_line = |hosts: &Hosts, host: usize, id: &str| {
        eventually("the agent has written the file", || {
            let text = hosts.fabric.host(host).run("grep -r --no-filename three /run/cnm-dns/hosts");
            if text.contains(&format!("/{id} ")) || text.contains(&format!("/{id}+")) { Ok(()) } else { Err(text) }
        });
    };

    hosts.assert_resolves(1, &with_old_resolver.sandbox, "db", &both);
    hosts.set_unhealthy(3);
    wait_for_line(&hosts, 1, "three!unhealthy");
    hosts.assert_resolves(2, &healthy.sandbox, "db", &[healthy.ip]);
    hosts.assert_resolves(1, &with_old_resolver.sandbox, "db", &both);
    hosts.assert_resolves(1, &with_old_resolver.sandbox, "three", &[unhealthy.ip]);

    // The released agent writes its own files, and knows no health.
    hosts.fabric.plane.restart_with(hosts.fabric.cluster.host(2), &released);
    hosts.assert_resolves(2, &healthy.sandbox, "three", &[unhealthy.ip]);
    wait_for_line(&hosts, 2, "three");
    hosts.assert_resolves(2, &healthy.sandbox, "db", &both);

    hosts.fabric.plane.restart(hosts.fabric.cluster.host(2));
    hosts.assert_resolves(2, &healthy.sandbox, "db", &[healthy.ip]);
    hosts.detach(3, unhealthy);
    hosts.assert_resolves(1, &with_old_resolver.sandbox, "three.dns.podman", &[]);
    hosts.assert_resolves(2, &healthy.sandbox, "three.dns.podman", &[]);
    assert_eq!(hosts.fabric.host(2).list_directory("/run/cnm-dns/hosts/overlay").len(), 1);
}
