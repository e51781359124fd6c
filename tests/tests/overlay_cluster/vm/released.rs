//! The upgrade of an encrypted overlay.

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::connectivity::{Connection, NamedServer, watch_connections};
use cnm_tests::{AddResult, Feature, Plugins, Sandbox, require_features};

use super::encrypted::{assert_no_clear_text, shop};

/// A container with a server on port 80, which answers with its name.
struct Container<'a> {
    host: &'a Node,
    name: &'static str,
    sandbox: Sandbox,
    result: AddResult,
    _server: NamedServer,
}

impl<'a> Container<'a> {
    #[track_caller]
    fn connect(host: &'a Node, name: &'static str) -> Self {
        let sandbox = host.sandbox("old");
        let result = host.call("ADD", &shop(), &sandbox).with_plugins(&Plugins::last_release()).run().result();
        let server = NamedServer::start(&sandbox, 80, name);
        Self { host, name, sandbox, result, _server: server }
    }
}

#[test]
fn an_encrypted_overlay_survives_the_upgrade() {
    let names = ["one", "two"];
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::build(Plan::hosts(names.len()).switched());
    let mut agents = Agents::configure(&cluster);
    for host in cluster.hosts() {
        agents.restart_with(host, &Plugins::last_release());
    }
    cluster.hosts().for_each(|host| agents.wait_for_hosts(host, names.len() - 1));
    let mut capture = cluster.router().capture();
    let containers: Vec<_> = cluster.hosts().zip(names).map(|(host, name)| Container::connect(host, name)).collect();

    // Each container connects to the next one.
    let mut connections = Vec::new();
    for (client, server) in containers.iter().zip(containers.iter().cycle().skip(1)) {
        client.sandbox.assert_reaches(server.result.ip());
        let target = (server.result.ip(), 80).into();
        connections.push(Connection { client: &client.sandbox, target, server: server.name });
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
