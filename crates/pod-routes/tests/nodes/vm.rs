//! The mode `wireguard`, which needs its kernel module.

use cnm_tests::{Feature, require_features};
use pod_routes::Mode::{Vxlan, Wireguard};

use crate::cluster::Cluster;

#[test]
fn wireguard_encrypts_all_packets_of_pods_or_drops_them() {
    require_features(&[Feature::WireGuard]);
    let mut cluster = Cluster::new(&[Wireguard, Wireguard]);
    let mut capture = cluster.lan.switch.capture();
    cluster.assert_connected();
    let [one, two] = &cluster.machines[..] else { panic!() };
    one.pod.assert_transfers_to(&two.pod, two.addresses(2)[1], 100_000);
    cluster.machines[0].assert_settled();

    cluster.machines[0].host.run("ip link delete wgpods");
    cluster.machines[0].pod.assert_cannot_reach("10.244.2.2");
    cluster.machines[0].synchronize();
    cluster.advertise();
    cluster.assert_connected();

    let other = pod_routes::Advertisement { mode: Vxlan, ..Default::default() };
    cluster.nodes.get_mut("node2").unwrap().advertisement = Some(other);
    let machine = &mut cluster.machines[0];
    machine.update("node2", cluster.nodes.remove("node2"));
    let problems = machine.synchronize();
    assert_eq!(problems[0].severity, problem::Severity::Error);
    assert!(problems[0].msg.contains("has the mode vxlan"));
    machine.pod.assert_cannot_reach("10.244.2.2");

    let targets = Vec::from_iter(capture.frames().iter().filter_map(|frame| Some(frame.addresses()?.1.to_string())));
    assert!(targets.contains(&"10.1.2.102".into()) && !targets.iter().any(|to| to.contains("244")), "{targets:?}");
    assert!(capture.frames().iter().all(|frame| frame.vxlan(4789).is_none()));
}

#[test]
fn wireguard_reaches_a_node_behind_nat_at_its_own_port() {
    require_features(&[Feature::WireGuard]);
    let mut cluster = crate::tunnel_endpoints::cluster_with_nat(Wireguard);
    let settings = pod_routes::Settings { mode: Wireguard, wireguard_port: Some(51820), ..Default::default() };
    cluster.machines[1].restart(settings);
    cluster.advertise();
    cluster.assert_connected();
    assert!(cluster.machines[1].host.run("ss -uln").contains(":51820"));
}
