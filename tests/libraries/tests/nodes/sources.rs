//! The check that pods' packets come from the tunnel drops no real packet.

use pod_routes::Mode::{Direct, Vxlan};
use pod_routes::Settings;

use crate::cluster::{Cluster, Machine};

/// Asserts that the pods reach each other with their own addresses.
#[track_caller]
fn assert_pods_connected([one, two]: [&Machine; 2]) {
    for (client, server) in [(one, two), (two, one)] {
        let echo = server.pod.echo();
        assert_eq!(server.addresses(2).map(|to| client.pod.source_address_at(to, &echo)), client.addresses(2));
    }
}

fn cluster_without_rp_filter(mode: pod_routes::Mode, unmasqueraded: &[&str]) -> Cluster {
    let cluster = Cluster::with(&[mode, mode], false, unmasqueraded);
    for machine in &cluster.machines {
        machine.host.set_sysctl("net/ipv4/conf/all/rp_filter", "2");
    }
    cluster
}

#[test]
fn a_node_that_has_changed_its_mode_is_connected_before_the_others_know_that() {
    for (old, new) in [(Vxlan, Direct), (Direct, Vxlan)] {
        let mut cluster = cluster_without_rp_filter(old, &[]);
        for number in 0..2 {
            cluster.machines[number].restart(Settings { mode: new, ..Settings::default() });
            assert_pods_connected([&cluster.machines[0], &cluster.machines[1]]);
            cluster.advertise();
            cluster.assert_connected();
        }
    }
}

#[test]
fn flannels_tunnel_carries_packets_until_the_last_node_has_deleted_its_routes() {
    let mut cluster = cluster_without_rp_filter(Vxlan, &[]);
    for (machine, other) in cluster.machines.iter_mut().zip([2, 1]) {
        machine.host.ip_batch(&[
            format!("link add flannel.1 type vxlan id 1 dstport 8472 remote 10.1.2.10{other}"),
            format!("address add 10.244.{}.0/32 dev flannel.1", 3 - other),
            "link set flannel.1 up".to_owned(),
            format!("route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink"),
        ]);
        machine.synchronize();
    }
    assert_pods_connected([&cluster.machines[0], &cluster.machines[1]]);

    cluster.machines[0].host.run("ip route flush dev flannel.1");
    cluster.machines[0].synchronize();
    assert_pods_connected([&cluster.machines[0], &cluster.machines[1]]);
}

#[test]
fn an_unmasqueraded_pod_reaches_the_address_of_another_node() {
    let cluster = cluster_without_rp_filter(Vxlan, &["10.0.0.0/8"]);
    let [one, two] = &cluster.machines[..] else { panic!() };
    assert_eq!(one.pod.source_address_at("10.1.2.102", &two.host.echo()), one.addresses(2)[0]);
}
