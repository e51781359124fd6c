//! The round of a node with routed pods, on a real kernel. The test plays the Kubernetes API.

mod addresses;
mod node;

use anyhow::anyhow;
use cnm_kubernetes::node_api::NodeEvent;
use cnm_kubernetes::policy::Enforcement;
use cnm_kubernetes::routed::RoutedNode;
use cnm_kubernetes::settings::Settings;
use cnm_kubernetes::{files, network_file};
use cnm_tests::{Host, Lan, eventually};
use futures_util::FutureExt;
use model::{KernelNames, Problem};
use pod_routes::{Node, Nodes};
use serde_json::json;

use crate::node::{TestNode, assert_unready};

#[test]
fn a_node_without_the_api_gets_no_network_and_says_why() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::start(&lan, 1);
    node.daemon.handle(Err(anyhow!("connection refused")));

    assert_unready(&node.run_round(), "connection refused; check that kube-proxy is running");
    assert_eq!(node.network_file(), None);
    assert!(!node.daemon.has_network());
}

#[test]
fn a_new_node_is_advertised_then_available_and_then_left_alone() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);

    assert_unready(&node.run_round(), "do not know this node's mode");
    assert!(node.network_file().unwrap().contains("10.244.1.0/24"));
    assert!(node.object.is_network_unavailable);

    assert_eq!(node.run_round(), []);
    assert!(!node.object.is_network_unavailable);

    assert_eq!(node.run_round(), []);
    assert_eq!(node.patch_count, 2);
}

#[test]
fn a_refused_annotation_is_the_first_problem() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);

    let problems = node.host.enter(|| node.daemon.run_round(async |_| Err(anyhow!("forbidden"))).now_or_never());

    assert_unready(&problems.unwrap(), "forbidden");
}

#[test]
fn a_node_is_ready_only_when_another_node_replies_through_the_tunnel() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut first = TestNode::listed(&lan, 1);
    let mut second = TestNode::listed(&lan, 2);
    first.run_round();
    second.run_round();

    // The second node has no route back yet.
    first.send(second.event());
    for _ in 0..3 {
        assert_unready(&first.run_round(), "no other node has answered");
    }
    let problems = first.run_round();
    assert_unready(&problems, "open UDP port 4789");
    assert_eq!(first.daemon.metrics(&problems).unreachable, 1);
    assert!(first.object.is_network_unavailable);

    second.send(first.event());
    assert_eq!(second.run_round(), []);
    assert_eq!(first.run_round(), []);
}

#[test]
fn the_network_file_returns_until_the_node_is_deleted() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.run_round();
    let original = node.network_file();

    node.host.write_file(files::INSTALLED_CONFLIST, "{");
    assert_eq!(node.run_round(), []);
    assert_eq!(node.network_file(), original);

    node.send(NodeEvent::One(node.name.clone(), None));
    assert_unready(&node.run_round(), "is not in the API");
    assert_eq!(node.network_file(), None);
}

/// Makes each read of `path` fail with ELOOP, while the file can still be replaced.
fn make_unreadable(host: &Host, path: &str) {
    host.enter(|| {
        system::file::remove(path.as_ref()).unwrap();
        std::os::unix::fs::symlink(path, path).unwrap();
    });
}

#[test]
fn an_unreadable_network_file_is_reported_and_not_replaced() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.run_round();
    let original = node.network_file().unwrap();

    make_unreadable(&node.host, files::INSTALLED_CONFLIST);
    assert_unready(&node.run_round(), "cannot read /etc/cni/net.d/10-cnm.conflist");
    let error = node.host.enter(|| network_file::install(serde_json::from_str(&original).unwrap())).unwrap_err();
    assert!(error.to_string().contains("10-cnm.conflist"), "{error}");
    assert_eq!(node.network_file(), None);

    node.host.run(&format!("rm {}", files::INSTALLED_CONFLIST));
    assert_eq!(node.run_round(), []);
    assert_eq!(node.network_file(), Some(original));
}

#[test]
fn an_unreadable_file_does_not_decide_whether_policies_are_enforced() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::start(&lan, 1);
    let settings = Settings::parse(|variable| if variable.ends_with("_NAME") { "node1".into() } else { String::new() });
    node.daemon = node.host.enter(|| RoutedNode::new(settings.unwrap())).unwrap();

    make_unreadable(&node.host, files::INSTALLED_CONFLIST);
    node.send(NodeEvent::All(Nodes::from([(node.name.clone(), node.object.clone())])));
    assert_unready(&node.run_round(), "cannot read");
    assert_eq!(node.daemon.enforcement(), Enforcement::Undecided);

    // This is a node that has not enforced policies before its upgrade.
    node.host.run(&format!("rm {}", files::INSTALLED_CONFLIST));
    node.host
        .write_file(files::INSTALLED_CONFLIST, pod_routes::configuration(&node.object.pod_cidrs, 1450).to_string());
    node.run_round();
    assert_eq!(node.daemon.enforcement(), Enforcement::Off);
}

#[test]
fn unreadable_pod_subnets_and_an_unreadable_status_do_not_count_as_missing() {
    let host = Host::new();
    host.run("mkdir -p /var/lib/cni /run/cnm");
    make_unreadable(&host, "/var/lib/cni/cnm-pod-subnets");
    make_unreadable(&host, pod_routes::status::FILE);

    let router = host.enter(|| pod_routes::Router::new(pod_routes::Settings::default(), Nodes::new()));
    assert!(router.unwrap_err().to_string().contains("cannot read /var/lib/cni/cnm-pod-subnets"));
    let error = host.enter(pod_routes::status::read).unwrap_err();
    assert!(error.to_string().contains("Too many levels of symbolic links"), "{error}");
}

#[test]
fn another_pod_network_that_comes_first_makes_the_node_unready() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    let other_network = r#"{"cniVersion": "1.0.0", "name": "other", "plugins": [{"type": "bridge"}]}"#;
    node.host.write_file("/etc/cni/net.d/05-other.conflist", other_network);

    assert_unready(&node.run_round(), "05-other.conflist");

    // cnm's pod does not see the target of this symlink, but the runtime does.
    node.host.run("ln -sf /not-mounted/other.conflist /etc/cni/net.d/05-other.conflist");
    assert_unready(&node.run_round(), "05-other.conflist");
}

#[test]
fn additions_of_others_stay_in_the_file_when_cnms_values_change() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.run_round();

    let mut edited = node.network();
    edited["plugins"].as_array_mut().unwrap().push(json!({"type": "mesh", "port": 4143}));
    edited["plugins"][1]["snat"] = true.into();
    node.host.write_file(files::INSTALLED_CONFLIST, edited.to_string());
    node.run_round();
    assert_eq!(node.network_file(), Some(edited.to_string()), "the file is not even reformatted");

    // Make it a file of 0.3.0 from which someone has deleted a plugin.
    let mut outdated = edited.clone();
    outdated["cniVersions"] = json!(["1.0.0", "1.1.0"]);
    outdated.as_object_mut().unwrap().remove("disableGC").unwrap();
    outdated["plugins"].as_array_mut().unwrap().remove(2);
    node.host.write_file(files::INSTALLED_CONFLIST, outdated.to_string());
    node.run_round();
    assert_eq!(node.network(), edited);

    node.change_pod_cidr("10.244.9.0/24");
    node.run_round();
    assert_eq!(node.network()["plugins"][0]["ipam"]["ranges"], json!([[{"subnet": "10.244.9.0/24"}]]));
    assert_eq!(node.network()["plugins"][3], edited["plugins"][3]);
}

#[test]
fn an_upgraded_file_gets_cnms_plugin_names_once_a_pod_shows_that_the_runtime_finds_them() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    let mut of_release = pod_routes::configuration(&node.object.pod_cidrs, 1450);
    of_release["plugins"].as_array_mut().unwrap().push(json!({"type": "mesh"}));
    node.host.write_file(files::INSTALLED_CONFLIST, of_release.to_string());
    let types = |node: &TestNode| {
        Vec::from_iter(node.network()["plugins"].as_array().unwrap().iter().map(|plugin| plugin["type"].clone()))
    };
    node.run_round();
    assert_eq!(types(&node), ["ptp", "portmap", "bandwidth", "mesh"]);

    let _pod = node.host.sandbox("pod");
    let directory = node.host.plugins().directory().to_owned();
    node.host
        .write_file("/run/conf/pods.conflist", pod_routes::configuration(&node.object.pod_cidrs, 1450).to_string());
    node.host.run(&format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm connect cluster-pods pod"));
    // A new daemon visits the pods in its first round.
    let settings = Settings::parse(|variable| if variable == "NODE_NAME" { node.name.clone() } else { String::new() });
    node.daemon = node.host.enter(|| RoutedNode::new(settings.unwrap())).unwrap();
    node.send(NodeEvent::All(Nodes::from([(node.name.clone(), node.object.clone())])));
    node.run_round();
    node.run_round();
    assert_eq!(types(&node), ["cnm-ptp", "cnm-portmap", "cnm-bandwidth", "mesh"]);
    assert_eq!(node.network()["plugins"][0]["ipam"]["type"], "cnm-host-local");
}

#[test]
fn a_first_file_that_delegates_to_cnm_is_a_fault_only_if_its_pods_get_something_else() {
    const MULTUS: &str = "/etc/cni/net.d/00-multus.conf";
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.run_round();

    let thin = json!({"name": "multus", "type": "multus", "delegates": [node.network()]});
    node.host.write_file(MULTUS, thin.to_string());
    // The copy stays valid while the cluster grows.
    let other = Node { pod_cidrs: vec!["10.244.70.0/24".parse().unwrap()], ..Node::default() };
    node.send(NodeEvent::One("other".into(), Some(other)));
    assert_eq!(node.run_round(), []);
    node.change_pod_cidr("10.244.9.0/24");
    assert_unready(&node.run_round(), "with another podCIDR");

    let thick =
        json!({"name": "multus", "type": "multus-shim", "clusterNetwork": "/host/etc/cni/net.d/10-cnm.conflist"});
    node.host.write_file(MULTUS, thick.to_string());
    assert_eq!(node.run_round(), []);

    let _pod = node.host.sandbox("pod");
    let saved = json!({
        "kind": "cniCacheV1", "containerId": "pod", "ifName": "eth0", "networkName": "multus", "netns": "/run/netns/pod",
    });
    node.host.write_file("/var/lib/cni/results/multus-pod-eth0", saved.to_string());
    assert_unready(&node.run_round(), "new pods get the network of");

    let veth = model::AttachmentId::new(pod_routes::NETWORK, "pod", "eth0").host_link();
    node.host.run(&format!("ip link add {veth} type veth peer name eth0 netns pod"));
    assert_eq!(node.run_round(), []);
}

#[test]
fn a_lost_api_is_reported_until_it_answers_again() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.run_round();

    // A short outage leaves the node ready.
    node.daemon.handle(Err(anyhow!("connection refused")));
    let problems = node.run_round();
    assert!(problems.len() == 1 && problems[0].is_warning(), "{problems:?}");

    // Each round passes a changed node, which does not show that the watch has caught up.
    eventually("the node becomes unready", || {
        let problems = node.run_round();
        if problems.iter().any(Problem::is_critical) { Ok(()) } else { Err(format!("{problems:?}")) }
    });
    node.daemon.handle(Err(anyhow!("status 429")));
    assert_unready(&node.run_round(), "does not learn of new nodes: status 429");

    node.send(NodeEvent::CaughtUp);
    assert_eq!(node.run_round(), []);
}

#[test]
fn a_path_that_drops_large_packets_is_reported() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut first = TestNode::listed(&lan, 1);
    let mut second = TestNode::listed(&lan, 2);
    first.run_round();
    second.run_round();
    first.send(second.event());
    second.send(first.event());
    second.run_round();

    second.host.run("iptables -A INPUT -m length --length 1500 -j DROP");
    for _ in 0..3 {
        first.run_round();
    }
    assert_unready(&first.run_round(), "drops packets of the pods' full MTU");
    second.host.run("iptables -F INPUT");
    assert_eq!(first.run_round(), []);
}

#[test]
fn a_pod_cidr_inside_a_wider_lan_is_refused_unless_the_node_has_used_it() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut node = TestNode::listed(&lan, 1);
    node.host.run("ip address add 10.244.200.9/16 dev eth0");
    assert_unready(&node.run_round(), "overlaps");

    node.host
        .write_file(files::INSTALLED_CONFLIST, pod_routes::configuration(&node.object.pod_cidrs, 1450).to_string());
    node.run_round();
    let problems = node.run_round();
    assert!(problems.len() == 1 && problems[0].is_warning() && problems[0].msg.contains("overlaps"), "{problems:?}");
}

#[test]
fn a_rule_that_takes_the_packets_for_pods_is_named_with_a_remedy_for_all_pods() {
    let lan_host = Host::new();
    let lan = Lan::new(&lan_host);
    let mut first = TestNode::listed(&lan, 1);
    let mut second = TestNode::listed(&lan, 2);
    first.host.ip_batch(&[
        "link add vpn0 up type veth peer name vpn1",
        "link set vpn1 up",
        "route add default dev vpn0 table 52",
        "route add throw 10.1.2.0/24 table 52",
        "rule add priority 5270 lookup 52",
    ]);
    first.run_round();
    second.run_round();
    assert_unready(&first.run_round(), "table 52` (rule 5270 of `ip rule`) takes the packets for this node's pods");

    first.send(second.event());
    second.send(first.event());
    second.run_round();
    let problems = (0..4).map(|_| first.run_round()).last().unwrap();

    assert!(problems.iter().all(|problem| problem.msg.contains("rule 5270")), "{problems:?}");
    let of_peer = problems.iter().find(|problem| problem.msg.contains("the pods of node node2")).unwrap();
    first.host.run(of_peer.details.split_once("on this node: ").unwrap().1);
    eventually("the node is connected", || {
        let problems = first.run_round();
        if problems.is_empty() { Ok(()) } else { Err(format!("{problems:?}")) }
    });
}

#[test]
fn a_deleted_directory_of_the_node_ends_the_container() {
    let host = Host::new();
    host.run("mkdir -p /run/lower/net.d /run/upper /run/work /run/node /etc/cni/net.d");
    host.run("mount -t overlay overlay -o lowerdir=/run/lower,upperdir=/run/upper,workdir=/run/work /run/node");
    host.run("mount --bind /run/node/net.d /etc/cni/net.d");
    host.enter(network_file::check_directories).unwrap();

    host.run("rmdir /run/node/net.d");

    let error = host.enter(network_file::check_directories).unwrap_err();
    assert!(error.to_string().starts_with("/etc/cni/net.d was deleted on the node"), "{error}");
}
