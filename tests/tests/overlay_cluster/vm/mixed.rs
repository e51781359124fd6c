//! Hosts with and without encryption in one cluster.

use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::{Conf, Feature, Plugins, eventually, require_features};

use super::super::underlay::vxlan_packets;
use super::encrypted::shop;

#[test]
fn a_host_of_the_released_version_shares_only_the_networks_without_encryption() {
    require_features(&[Feature::WireGuard]);
    let (old, new) = (Plugins::released("0.1.0-beta"), Plugins::under_test());
    let cluster = Cluster::build(Plan::hosts(3).switched());
    let mut agents = Agents::configure(&cluster);
    let hosts = [(cluster.host(1), &new), (cluster.host(2), &new), (cluster.host(3), &old)];
    for (host, plugins) in hosts {
        agents.restart_with(host, plugins);
    }
    for (host, _) in hosts {
        agents.wait_for_hosts(host, 2);
    }
    let mut capture = cluster.router().capture();
    let plain = Conf::new("vxlan-overlay", "plain").with("vni", 95).subnet("10.95.0.0/16").with_nat();
    let containers = hosts.map(|(host, plugins)| {
        let sandbox = host.sandbox("plain");
        let address = host.call("ADD", &plain, &sandbox).with_plugins(plugins).run().result().ip();
        (sandbox, address)
    });
    let [(one, at_one), (_two, at_two)] = [1, 2].map(|number| cluster.host(number).attach(&shop(), "secret"));
    one.assert_reaches(at_two.ip());
    for (_, address) in &containers[1..] {
        containers[0].0.assert_reaches(*address);
    }
    let status = agents.status(cluster.host(1));
    let encryption = |number: usize| {
        let mut hosts = status["hosts"].as_array().into_iter().flatten();
        hosts.find(|host| host["name"] == cluster.host(number).label())?["encryption"].as_str()
    };
    assert_eq!([encryption(2), encryption(3)], [Some("some"), Some("nothing")], "{status}");

    // The released plugin does not know the key `encrypted`. With this MTU, it finds no difference in the definition.
    let (third, conf) = (cluster.host(3), shop().with("mtu", one.link("eth0").mtu));
    let three = third.sandbox("secret");
    let at_three = third.call("ADD", &conf, &three).with_plugins(&old).run().result();
    eventually("cnm overlay names the host", || match agents.status(cluster.host(1))["problems"].to_string() {
        problems if problems.contains(third.label()) && problems.contains("encrypted") => Ok(()),
        problems => Err(problems),
    });
    three.assert_cannot_reach(at_one.ip());
    one.assert_cannot_reach(at_three.ip());
    one.assert_reaches(at_two.ip());
    let packets = vxlan_packets(&mut capture, 4789);
    assert!(!packets.is_empty() && packets.iter().all(|packet| packet.vni == 95), "{packets:?}");
}
