//! A host with many containers.

use cnm_tests::{Conf, Host};

use super::server::kill_servers;
use super::{Network, RESOLVER, servers};

#[test]
fn a_thousand_containers_have_names_also_after_a_restart() {
    const COUNT: usize = 1_000;
    let host = Host::new();
    host.run("ip link add lan type veth peer name lan-peer");
    let macvlan = Conf::new("macvlan", "web").version("1.1.0").with("master", "lan").subnet("10.1.0.0/16");
    let web = Network { bridge: macvlan, ..Network::new("web", 1) };
    let containers: Vec<_> = (0..COUNT).map(|number| web.attach(&host, &format!("c{number}"), &[])).collect();
    let assert_answers = || {
        for (asking, wanted) in containers.iter().zip(containers.iter().rev()).step_by(37) {
            asking.sandbox.assert_resolves(RESOLVER, wanted.sandbox.name(), &wanted.addresses());
        }
    };
    assert_answers();
    kill_servers(&host);
    let last = web.attach(&host, "last", &[]);
    assert_eq!(servers(&host).len(), 1);
    assert_answers();
    containers[0].sandbox.assert_resolves(RESOLVER, "last", &last.addresses());
}
