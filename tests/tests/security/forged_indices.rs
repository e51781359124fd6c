//! Root in a container can create links with any interface index, also for the other end of a veth. DEL must not use
//! them to find links of the host.

use cnm_tests::{Conf, Host, Plugins, Sandbox};

use super::V4;

/// Replaces the attacker's `eth0` by a veth pair in its own namespace that has the indices of the neighbour's pair.
fn forge_pair(host: &Host, attacker: &Sandbox, neighbour: &Sandbox, port: &str) {
    let (inner, outer) = (neighbour.link("eth0").index, host.link(port).index);
    attacker.run("ip link del eth0");
    attacker.run(&format!("ip link add eth0 index {inner} type veth peer name x index {outer}"));
}

#[test]
fn del_with_forged_indices_keeps_the_links_of_others() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet(V4).with_nat();
    let neighbour = host.sandbox("neighbour");
    let theirs = host.call("ADD", &web, &neighbour).with_plugins(&Plugins::reference()).run().result();
    let (attacker, result) = host.attach(&web, "attacker");
    forge_pair(&host, &attacker, &neighbour, &theirs.host_link());
    host.del(&web.prev_result(&result), &attacker).succeeds_silently();
    neighbour.assert_reaches(theirs.gateway(0));
}

#[test]
fn del_with_forged_indices_keeps_the_limits_of_others() {
    let host = Host::new();
    let web = Conf::bridge("web").subnet(V4).with_nat();
    let limits = Conf::new("bandwidth", "web").with("ingressRate", 8_000_000).with("ingressBurst", 800_000);
    let (neighbour, theirs) = host.attach(&web, "neighbour");
    host.add(&limits.clone().prev_result(&theirs), &neighbour).succeeds();
    let port = &theirs.host_link();
    let before = host.qdiscs(port);
    assert_eq!(before.len(), 1);
    let (attacker, result) = host.attach(&web, "attacker");
    forge_pair(&host, &attacker, &neighbour, port);
    host.del(&limits.prev_result(&result), &attacker).succeeds_silently();
    assert_eq!(host.qdiscs(port), before);
}
