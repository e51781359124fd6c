//! The upgrade of an encrypted overlay.

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::connectivity::{Connection, NamedServer, watch_connections};
use cnm_tests::{AddResult, Feature, Plugins, Sandbox, require_features};

use super::encrypted::{assert_no_clear_text, shop};

/// A container with a server on port 80, which answers with the version that has connected the container.
struct Container<'a> {
    host: &'a Node,
    version: &'static str,
    sandbox: Sandbox,
    result: AddResult,
    _server: NamedServer,
}

impl<'a> Container<'a> {
    #[track_caller]
    fn connect(host: &'a Node, version: &'static str) -> Self {
        let sandbox = host.sandbox("old");
        let result = host.call("ADD", &shop(), &sandbox).with_plugins(&Plugins::released(version)).run().result();
        let server = NamedServer::start(&sandbox, 80, version);
        Self { host, version, sandbox, result, _server: server }
    }
}

#[test]
fn an_encrypted_overlay_survives_the_upgrade_from_0_3_0_and_earlier() {
    assert_connections_stay_and_are_encrypted(["0.1.0", "0.2.0", "0.3.0"]);
}

#[test]
fn an_encrypted_overlay_survives_the_upgrade_from_0_4_0_and_0_5_0() {
    assert_connections_stay_and_are_encrypted(["0.4.0", "0.5.0"]);
}

#[test]
fn an_encrypted_overlay_survives_the_upgrade_from_later_releases() {
    assert_connections_stay_and_are_encrypted(["0.6.0", "0.7.0", "0.8.0"]);
}

/// Upgrades one host with each version. With more than three emulated hosts, the agents miss their timeouts.
fn assert_connections_stay_and_are_encrypted<const HOSTS: usize>(versions: [&'static str; HOSTS]) {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::build(Plan::hosts(versions.len()).switched());
    let mut agents = Agents::configure(&cluster);
    for (host, version) in cluster.hosts().zip(versions) {
        agents.restart_with(host, &Plugins::released(version));
    }
    cluster.hosts().for_each(|host| agents.wait_for_hosts(host, versions.len() - 1));
    let mut capture = cluster.router().capture();
    let containers: Vec<_> =
        cluster.hosts().zip(versions).map(|(host, version)| Container::connect(host, version)).collect();

    // Each container connects to the next one.
    let mut connections = Vec::new();
    for (client, server) in containers.iter().zip(containers.iter().cycle().skip(1)) {
        client.sandbox.assert_reaches(server.result.ip());
        let target = (server.result.ip(), 80).into();
        connections.push(Connection { client: &client.sandbox, target, server: server.version });
    }
    let ((), failures) = watch_connections(&connections, || {
        for container in &containers {
            let host = container.host;
            agents.restart(host);
            let (sandbox, result) = host.attach(&shop(), "new");
            containers.iter().for_each(|server| sandbox.assert_reaches(server.result.ip()));
            host.del(&shop().prev_result(&result), &sandbox).succeeds_silently();
        }
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    for Container { host, sandbox, result, .. } in &containers {
        let conf = shop().prev_result(result);
        host.check(&conf, sandbox).succeeds_silently();
        host.del(&conf, sandbox).succeeds_silently();
        assert!(host.links().iter().all(|link| !link.name.starts_with('v')), "{:?}", host.links());
    }
    assert_no_clear_text(&mut capture);
}
