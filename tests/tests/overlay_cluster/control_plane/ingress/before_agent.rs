//! A container with an ingress port that starts before the first start of its host's agent.

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::eventually;
use serde_json::json;

use crate::control_plane::ingress::PORT;

#[test]
fn repair_ingress_after_the_agents_start_publishes_the_port_on_all_hosts() {
    assert_port_is_published(|_| {}, |_| {});
}

#[test]
fn repair_ingress_may_run_before_the_agent_knows_other_hosts() {
    assert_port_is_published(|cluster| cluster.partition(&[1], &[2]), Cluster::heal);
}

#[test]
fn repair_ingress_may_run_before_the_agent_has_its_address() {
    let change = |verb: &'static str| {
        move |cluster: &Cluster| {
            let host = cluster.host(2);
            host.run(&format!("ip address {verb} {}/24 dev {}", host.vtep(Family::V4), host.uplink(0)));
        }
    };
    assert_port_is_published(change("del"), change("add"));
}

/// Calls `before` before the second host's agent starts, and `after` after its `cnm repair --ingress`.
fn assert_port_is_published(before: impl FnOnce(&Cluster), after: impl FnOnce(&Cluster)) {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let mut agents = Agents::configure(&cluster);
    let (first, second) = (cluster.host(1), cluster.host(2));
    let network = json!({"cniVersion": "1.0.0", "name": "shop", "plugins": [
        {"type": "vxlan-overlay", "vni": 94, "isDefaultGateway": true, "ipMasq": true, "ingress": true,
         "ipam": {"type": "host-local", "subnet": "10.94.0.0/16"}},
        {"type": "portmap", "ingress": true, "capabilities": {"portMappings": true}},
    ]});
    cluster.hosts().for_each(|host| host.write_file("/etc/cni/net.d/shop.conflist", network.to_string()));
    agents.restart(first);
    first.cnm("repair --ingress");

    let web = second.sandbox("web");
    let _server = NamedServer::start(&web, 80, "web");
    second
        .cnm(&format!("connect shop web --cap {}", json!({"portMappings": [{"hostPort": PORT, "containerPort": 80}]})));
    before(&cluster);
    agents.restart(second);
    // What cnm-ingress.service runs.
    second.cnm("repair --ingress");
    after(&cluster);

    eventually("the port answers on the other host", || {
        let answer = ask(cluster.outside(), (first.address(Family::V4, 0), PORT).into(), false);
        if answer.starts_with("web ") { Ok(()) } else { Err(answer) }
    });
}
