//! `podCIDRs` that overlap the nodes' own network, or each other.

use cnm_tests::{Host, Lan};
use model::Severity;
use pod_routes::Mode::Vxlan;
use pod_routes::{DuplicatePodCidr, Node, Nodes, PodCidrOverlap, Router, Settings};

use crate::cluster::{Cluster, node};

#[test]
fn an_overlapping_pod_cidr_is_refused_before_anything_changes() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.ip_batch(&[
        "route add default via 172.31.1.1 dev eth0 onlink metric 9",
        "link add storage type bridge",
        "address add 172.20.9.9/16 dev storage",
        "link add cni0 type bridge",
        "address add 10.244.1.1/24 dev cni0",
    ]);
    let synchronize = |pod_cidr: &str| {
        let pod_cidrs = vec![pod_cidr.parse().unwrap()];
        let node = Node { addresses: vec![[10, 1, 2, 10].into()], pod_cidrs, ..Node::default() };
        host.enter(|| Router::new(Settings::default(), Nodes::from([(String::new(), node)]))?.synchronize())
    };

    for pod_cidr in ["10.1.2.0/24", "10.1.2.128/25", "10.1.0.0/16", "fd00:1:2::/64", "172.31.1.0/24", "172.20.0.0/24"] {
        let error = synchronize(pod_cidr).unwrap_err();
        assert!(error.is::<PodCidrOverlap>() && error.to_string().contains(pod_cidr), "{error}");
        assert!(!host.run("ip link").contains("vxpods"));
        assert!(!host.run("ip route show table all").contains("unreachable"));
    }
    // The bridge of an earlier pod network is no reason to refuse.
    synchronize("10.244.1.0/24").unwrap();
}

#[test]
fn an_overlap_disconnects_neither_running_pods_nor_other_nodes() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    machine.update("node3", Some(Node { pod_cidrs: vec!["10.1.2.16/28".parse().unwrap()], ..node(3, false) }));
    machine.assert_settled();
    machine.pod.assert_reaches("10.1.2.20");

    machine.host.run("ip address add 10.244.200.9/16 dev eth0");
    let problems = machine.synchronize();
    assert_eq!(problems[0].severity, Severity::Error);
    assert!(problems[0].msg.contains("10.244.1.0/24 overlaps 10.244.0.0/16"));
    cluster.assert_connected();
}

#[test]
fn the_later_of_two_nodes_with_one_pod_cidr_is_refused_and_the_earlier_one_stays_reachable() {
    let mut cluster = Cluster::new(&[Vxlan; 3]);
    let pod_cidrs = cluster.nodes["node3"].pod_cidrs.clone();
    let twin = Node { pod_cidrs, created_at: 1, ..cluster.nodes["node2"].clone() };
    let [first, later, earlier] = &mut cluster.machines[..] else { panic!() };

    for machine in [&mut *first, &mut *earlier] {
        assert!(!machine.update("node2", Some(twin.clone())));
        let problems = machine.synchronize();
        assert!(problems.len() == 1 && !problems[0].is_critical(), "{problems:?}");
        assert!(problems[0].msg.ends_with("of node node3, so node2 starts no pod"), "{problems:?}");
    }
    later.update("node2", Some(twin));
    let error = later.host.enter(|| later.router.synchronize()).unwrap_err();
    assert!(error.is::<DuplicatePodCidr>(), "{error}");
    first.pod.assert_transfers_to(&earlier.pod, earlier.addresses(2)[0], 1000);
}
