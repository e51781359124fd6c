//! `cnm` on a Kubernetes node with Multus, a service mesh or KubeVirt.

use cnm_tests::Sandbox;
use serde_json::{Value, json};

use crate::test_host::{TestHost, has_link};

const RESULTS: &str = "/var/lib/cni/results";
const MULTUS_RESULTS: &str = "/var/lib/cni/multus/results";

fn pod_network(driver: &str) -> Value {
    let ipam = json!({"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let mut main_plugin = json!({"type": driver, "ipMasq": true, "ipam": ipam});
    if driver == "bridge" {
        main_plugin["isGateway"] = true.into();
    }
    let bandwidth = json!({"type": "bandwidth", "ingressRate": 10_000_000, "ingressBurst": 1_000_000});
    json!({"cniVersion": "1.0.0", "name": "pods", "disableGC": true, "plugins": [main_plugin, bandwidth]})
}

/// Returns a node with the pod `web` in the network `pods`.
fn node_with_pod(driver: &str) -> (TestHost, Sandbox) {
    let host = TestHost::new();
    host.write_file("/run/conf/10-pods.conflist", pod_network(driver).to_string());
    let pod = host.sandbox("web");
    host.cnm("connect pods web");
    (host, pod)
}

/// Adds a fake plugin that supports CNI 1.1.0.
fn add_plugin_with_gc(host: &TestHost, name: &str) {
    host.add_fake_plugin(name);
    host.run(&format!("sed -i s/0.4.0/1.1.0/ /run/plugins/{name}"));
}

/// Writes the files that exist if Multus has connected the pod. `name` is the name of Multus's network.
fn put_behind_multus(host: &TestHost, name: &str) {
    add_plugin_with_gc(host, "multus");
    let plugin = json!({"type": "multus", "delegates": [pod_network("ptp")]});
    let list = json!({"cniVersion": "1.1.0", "name": name, "plugins": [plugin]});
    host.write_file("/run/conf/00-multus.conflist", list.to_string());

    let file = host.saved_results().remove(0);
    let text = host.read_file(&format!("{RESULTS}/{file}")).unwrap();
    host.write_file(&format!("{MULTUS_RESULTS}/{file}"), &text);
    host.run(&format!("rm {RESULTS}/{file}"));

    let mut saved: Value = serde_json::from_str(&text).unwrap();
    saved["networkName"] = name.into();
    saved["config"] = host.run("base64 -w0 /run/conf/00-multus.conflist").trim().into();
    host.write_file(&format!("{RESULTS}/{}", file.replacen("pods", name, 1)), saved.to_string());
}

#[track_caller]
fn assert_no_problem(host: &TestHost) {
    let status = host.cnm_json("status");
    assert_eq!(status["problems"], json!([]));
    assert!(!status.to_string().contains("cannot be used"), "{status}");
}

#[test]
fn a_pod_behind_multus_appears_once() {
    for name in ["multus-cni-network", "pods"] {
        let (host, _pod) = node_with_pod("ptp");
        put_behind_multus(&host, name);

        assert_no_problem(&host);
        let status = host.cnm_json("status");
        for network in status["networks"].as_array().unwrap() {
            assert_eq!(network["containers"], u8::from(network["driver"] == "ptp"), "{status}");
        }
        let graph = host.cnm("graph");
        assert_eq!(graph.matches("10.244.0.2").count(), 1, "{graph}");
        assert_eq!(host.cnm("repair"), "1 connection is intact\n");
    }
}

#[test]
fn prune_removes_only_deleted_pods_behind_multus() {
    let (host, pod) = node_with_pod("ptp");
    put_behind_multus(&host, "multus-cni-network");
    host.cnm("prune");
    assert_eq!(host.plugin_calls(), [""; 0]);
    host.assert_reaches("10.244.0.2");

    host.delete(pod);
    // Multus's DEL deletes the results of its delegates.
    host.write_file("/run/plugins/multus", format!("#!/bin/sh\n[ $# = 0 ] && cat && rm -f {MULTUS_RESULTS}/*\n"));
    assert_eq!(host.cnm("prune --dry-run").matches(": 1 would be disconnected").count(), 2);
    assert_eq!(host.cnm("prune").matches(": 1 disconnected").count(), 2);
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn a_mesh_gets_only_the_commands_that_its_copy_of_the_file_offers() {
    let (host, _pod) = node_with_pod("ptp");
    add_plugin_with_gc(&host, "mesh");
    let mut list = pod_network("ptp");
    list["plugins"].as_array_mut().unwrap().push(json!({"type": "mesh"}));
    list["disableGC"] = false.into();
    host.write_file("/run/conf/02-mesh.conflist", list.to_string());

    assert_no_problem(&host);
    assert_eq!(host.cnm_json("prune pods")["asked"], json!(["ptp", "bandwidth"]));

    list["cniVersion"] = "1.1.0".into();
    list["disableGC"] = true.into();
    host.write_file("/run/conf/02-mesh.conflist", list.to_string());
    host.cnm("network rm --force pods");
    let calls = host.plugin_calls();
    assert!(calls.iter().all(|call| call.ends_with("VERSION")), "{calls:?}");
}

#[test]
fn a_dry_run_lists_the_pods_that_only_gc_disconnects() {
    let (host, pod) = node_with_pod("ptp");
    host.run(&format!("rm -r {RESULTS}"));
    assert!(host.cnm("prune pods --all --dry-run").starts_with("pods: 1 would be disconnected"));
    assert!(host.cnm("prune pods --all").starts_with("pods: 1 disconnected"));
    assert!(!has_link(&pod, "eth0"));
}

/// Takes the name, the addresses and the MAC address from `eth0`, and gives the name to a new link, as KubeVirt does.
fn rename_interface(pod: &Sandbox) {
    pod.run("ip link set eth0 down");
    pod.run("ip address flush dev eth0");
    pod.run("ip link add k6t-eth0 up type bridge");
    pod.run("ip link set eth0 name eth0-nic address 02:00:00:00:00:07 master k6t-eth0 up");
    pod.run("ip link add eth0 type bridge");
}

#[test]
fn only_the_hosts_side_of_a_renamed_veth_is_repaired() {
    for driver in ["ptp", "bridge"] {
        let (host, pod) = node_with_pod(driver);
        rename_interface(&pod);
        assert_no_problem(&host);
        assert!(host.cnm("prune pods").starts_with("pods: 0 disconnected, 1 kept"));

        host.run("nft flush ruleset");
        host.cnm("repair");
        assert!(host.run("nft list ruleset").contains("masquerade"));
        assert!(!pod.run("ip address").contains("10.244."));
        assert!(pod.run("ip link show eth0-nic").contains("02:00:00:00:00:07"));
    }
}

#[test]
fn a_renamed_macvlan_is_left_alone() {
    let host = TestHost::new();
    let _outside = host.outside();
    let ipam = json!({"type": "host-local", "subnet": "10.244.0.0/24"});
    host.add_network("lan", "1.0.0", json!([{"type": "macvlan", "ipam": ipam}]));
    let pod = host.sandbox("web");
    host.cnm("connect lan web");
    rename_interface(&pod);

    assert!(host.cnm("status -v").contains("has renamed its interface"));
    host.cnm("repair");
    host.cnm("prune");
    assert!(has_link(&pod, "eth0-nic"));
    assert!(!pod.run("ip address").contains("10.244."));
}
