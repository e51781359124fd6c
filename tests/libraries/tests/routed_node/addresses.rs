//! No two pods get the same address.

use cnm_kubernetes::node_api::NodeEvent;
use cnm_tests::{Host, Lan, Sandbox, eventually};
use serde_json::json;

use crate::node::{TestNode, assert_unready};

fn install_plugins(node: &TestNode) {
    node.host.run("mkdir -p /run/plugins");
    for name in ["ptp", "host-local", "portmap", "bandwidth"] {
        node.host.run(&format!("ln -s {}/{name} /run/plugins/cnm-{name}", node.host.plugins().directory()));
    }
}

/// Returns the address of a new pod in the network of a configuration file.
fn connect_pod(node: &TestNode, network: &str, name: &str) -> Result<(Sandbox, String), String> {
    let pod = node.host.sandbox(name);
    let directory = node.host.plugins().directory();
    let output =
        node.host.try_run(&format!("env CNI_PATH={directory}:/run/plugins {directory}/cnm connect {network} {name}"));
    if !output.status.success() {
        return Err(output.error_text());
    }
    let address = pod.addresses("eth0")[0].address.addr().to_string();
    Ok((pod, address))
}

#[test]
fn a_new_pod_gets_no_address_of_a_running_pod_of_another_network() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    let ipam = json!({"type": "host-local", "subnet": "10.244.1.0/24"});
    let bridge = json!({"type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": ipam});
    let flannel = json!({"cniVersion": "0.3.1", "name": "cbr0", "plugins": [bridge]});
    node.host.write_file("/etc/cni/net.d/10-flannel.conflist", flannel.to_string());
    install_plugins(&node);
    let (first, _) = connect_pod(&node, "cbr0", "first").unwrap();

    node.run_round();
    // The runtime has begun this ADD before it has noticed cnm's file.
    let (_late, late_address) = connect_pod(&node, "cbr0", "late").unwrap();
    let refusal = connect_pod(&node, "cluster-pods", "early").unwrap_err();
    assert!(refusal.contains("confirms-the-podCIDR"), "{refusal}");
    let problems = node.run_round();

    assert!(
        matches!(&problems[..], [one] if one.is_warning() && one.msg.ends_with("first (eth0), late (eth0)")),
        "{problems:?}"
    );
    assert_eq!(late_address, "10.244.1.3");
    let (_new, new_address) = connect_pod(&node, "cluster-pods", "new").unwrap();
    assert_eq!(new_address, "10.244.1.4");

    // The runtime calls no DEL of the earlier network.
    first.run("ip link delete eth0");
    drop(first);
    eventually("the address is free", || {
        node.run_round();
        let files = node.host.list_directory("/var/lib/cni/networks/cluster-pods");
        let has = |address: &str| files.iter().any(|file| file == address);
        if has("10.244.1.3") && !has("10.244.1.2") { Ok(()) } else { Err(format!("{files:?}")) }
    });
}

#[test]
fn a_new_pod_gets_no_running_pods_address_after_the_files_were_deleted_or_pruned() {
    for (deleted, prunes) in [("networks", false), ("results", true), ("", false), ("", true)] {
        let lan_host = Host::new();
        let lan = Lan::new(&lan_host);
        let mut node = TestNode::listed(&lan, 1);
        // The subnet has five addresses for pods.
        node.change_pod_cidr("10.244.1.0/29");
        install_plugins(&node);
        node.run_round();
        let running = ["a", "b", "c", "d"].map(|name| connect_pod(&node, "cluster-pods", name).unwrap());

        node.host.run(&format!("rm -r /var/lib/cni/{deleted}"));
        node.send(NodeEvent::All([(node.name.clone(), node.object.clone())].into()));
        node.run_round();
        if prunes {
            let directory = node.host.plugins().directory();
            node.host.run(&format!("env CNI_PATH={directory}:/run/plugins {directory}/cnm prune"));
        }

        let (_new, address) = connect_pod(&node, "cluster-pods", "new").unwrap();
        assert_eq!(address, "10.244.1.6", "{deleted:?}");
        let refusal = connect_pod(&node, "cluster-pods", "sixth").unwrap_err();
        assert!(refusal.contains("no IP addresses available"), "{refusal}");
        running[0].0.assert_reaches(&*running[3].1);
    }
}

#[test]
fn the_later_of_two_nodes_with_one_pod_cidr_starts_no_pod_until_the_earlier_one_is_deleted() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut earlier = TestNode::listed(&lan, 2);
    earlier.run_round();
    // The later node has run with this podCIDR in an earlier cluster.
    let mut later = TestNode::listed(&lan, 1);
    later.change_pod_cidr("10.244.2.0/24");
    install_plugins(&later);
    later.run_round();
    later.object.advertisement = None;

    later.send(earlier.event());
    later.send(later.event());
    earlier.send(later.event());

    assert_unready(&later.run_round(), "overlaps the podCIDR of node node2, so node1 starts no pod");
    assert_eq!((later.network_file(), &later.object.advertisement), (None, &None));
    assert_eq!(earlier.run_round(), []);

    later.send(NodeEvent::One(earlier.name.clone(), None));
    later.run_round();
    connect_pod(&later, "cluster-pods", "pod").unwrap();
}
