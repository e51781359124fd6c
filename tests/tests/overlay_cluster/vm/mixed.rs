//! Hosts with and without encryption in one cluster.

use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::{Conf, Feature, require_features};

use super::super::underlay::vxlan_packets;
use super::encrypted::shop;

#[test]
fn a_host_without_the_key_encrypted_shares_only_the_networks_without_encryption() {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::build(Plan::hosts(3).switched());
    let agents = Agents::start(&cluster);
    cluster.hosts().for_each(|host| agents.wait_for_hosts(host, 2));
    let mut capture = cluster.router().capture();
    let plain = Conf::new("vxlan-overlay", "plain").with("vni", 95).subnet("10.95.0.0/16").with_nat();
    let containers = [1, 2, 3].map(|number| {
        let (sandbox, result) = cluster.host(number).attach(&plain, "plain");
        (sandbox, result.ip())
    });
    let [(one, _), (_two, at_two)] = [1, 2].map(|number| cluster.host(number).attach(&shop(), "secret"));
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

    let third = cluster.host(3);
    third.add(&shop().with("encrypted", false), &third.sandbox("secret")).fails_with(7, &["encrypted"]);
    one.assert_reaches(at_two.ip());
    let packets = vxlan_packets(&mut capture, 4789);
    assert!(!packets.is_empty() && packets.iter().all(|packet| packet.vni == 95), "{packets:?}");
}
