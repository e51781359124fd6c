//! The fast path of a Kubernetes node.

use cnm_tests::connectivity::fast_path::{Conversation, table_handle, wait_until_emptied};
use cnm_tests::{Feature, Host, eventually, require_features};
use fast_path::{HostKind, Obstacle, State};
use pod_routes::Mode;
use serde_json::json;

use super::{service, shop_with_service};
use crate::cluster::{Cluster, Pod, outside_addresses};
use crate::shop::{PORT, assert_access, egress_policy, ingress_policy, peer, pod};

/// Returns a cluster without policies, with a server on node 0 and a client on node 1.
fn start(mode: Mode) -> (Pod, Pod, Cluster) {
    require_features(&[Feature::Flowtable]);
    let mut cluster = Cluster::new(mode);
    (cluster.start_pod(pod("server"), 0, 2), cluster.start_pod(pod("client"), 1, 3), cluster)
}

fn connect(client: &Pod, server: &Pod, family: usize) -> Conversation {
    Conversation::open(&client.sandbox, (server.addresses[family], PORT), &server.sandbox, PORT)
}

fn connect_outside(client: &Pod, cluster: &Cluster) -> Conversation {
    Conversation::open(&client.sandbox, (outside_addresses()[0], 81), &cluster.lan.station, 81)
}

fn wait_for_state(node: &Host, is_wanted: impl Fn(&State) -> bool) {
    eventually("the fast path has its state", || {
        let state = node.enter(|| fast_path::examine(HostKind::KubernetesNode)).unwrap();
        if is_wanted(&state) { Ok(()) } else { Err(format!("{state:?}")) }
    });
}

mod main_path {
    use super::*;

    #[test]
    fn pods_are_fast_until_a_policy_isolates_them_and_a_flush_still_closes_them() {
        let (server, client, mut cluster) = start(Mode::Vxlan);
        let conversations = [0, 1].map(|family| connect(&client, &server, family));
        for conversation in &conversations {
            cluster.nodes.iter().for_each(|node| conversation.wait_until_fast(&node.host));
        }

        let neighbour = cluster.start_pod(pod("neighbour"), 0, 4);
        let witness = connect_outside(&neighbour, &cluster);
        let handle = table_handle(&cluster.nodes[0].host);
        cluster.apply(&ingress_policy("server", json!([peer("client")])));
        let node = &cluster.nodes[0].host;
        wait_until_emptied(node, handle);
        witness.wait_until_fast(node);
        conversations.iter().for_each(|conversation| conversation.assert_slow(node));
        assert_access(&server, (server.addresses, PORT), &[(&client.sandbox, true), (&neighbour.sandbox, false)]);

        cluster.nodes[0].daemon = None;
        cluster.nodes[0].host.run("nft flush ruleset");
        conversations[0].assert_requests_are_dropped();
    }
}

#[test]
fn kube_proxy_and_new_pods_do_not_empty_the_cache() {
    let (server, client, mut cluster) = start(Mode::Direct);
    let conversation = connect(&client, &server, 0);
    let node = &cluster.nodes[0].host;
    for program in ["iptables-nft", "iptables-legacy"] {
        for table in ["filter", "nat"] {
            node.run(&format!("{program} -t {table} -N KUBE-SERVICES"));
            node.run(&format!("{program} -t {table} -A OUTPUT -m comment --comment services -j KUBE-SERVICES"));
        }
        node.run(&format!("{program} -A KUBE-SERVICES -d 10.96.0.9 -j REJECT"));
    }
    conversation.wait_until_fast(node);
    let handle = table_handle(node);

    node.run("nft add table ip kube-proxy");
    node.run("nft add chain ip kube-proxy forward { type filter hook forward priority 0; }");
    node.run("nft add rule ip kube-proxy forward ct state new ip daddr 10.96.0.9 drop");
    node.run("iptables-nft -t nat -N KUBE-SVC-1");
    node.run("iptables-nft -A KUBE-SERVICES -d 10.96.0.8 -j REJECT");
    node.run("iptables-legacy -t nat -N KUBE-SVC-1");
    cluster.apply(&egress_policy("isolated", json!([peer("nobody")])));
    let new = cluster.start_pod(pod("new"), 0, 4);
    cluster.delete_pod(&server);
    connect(&client, &new, 0).wait_until_fast(&cluster.nodes[0].host);
    assert_eq!(table_handle(&cluster.nodes[0].host), handle);
}

#[test]
fn a_nodes_own_firewall_keeps_the_fast_path_off_unless_the_setting_decides() {
    let (server, client, cluster) = start(Mode::Direct);
    let conversation = connect(&client, &server, 0);
    let node = &cluster.nodes[0].host;
    node.run("nft add table inet filter");
    node.run("nft add chain inet filter input { type filter hook input priority 0; }");
    for (add, delete, place) in [
        ("nft add rule inet filter input tcp dport 23 drop", "nft flush table inet filter", "table inet filter"),
        ("iptables-nft -P INPUT DROP", "iptables-nft -P INPUT ACCEPT", "chain INPUT of table ip filter"),
        ("iptables-legacy -A INPUT -p tcp --dport 23 -j DROP", "iptables-legacy -F", "iptables-legacy"),
        ("ip6tables-legacy -A INPUT -p tcp --dport 23 -j REJECT", "ip6tables-legacy -F", "iptables-legacy"),
    ] {
        conversation.wait_until_fast(node);
        node.run(add);
        wait_for_state(node, |state| matches!(state, State::Off(Obstacle::Firewall(text)) if text.contains(place)));
        conversation.assert_slow(node);
        node.run(delete);
    }

    node.run("nft add rule inet filter input tcp dport 23 drop");
    node.write_file("/etc/cni/cnm-firewall.json", r#"{"fastPath": true}"#);
    conversation.wait_until_fast(node);
    node.run("nft flush table inet filter");
    node.write_file("/etc/cni/cnm-firewall.json", r#"{"fastPath": false}"#);
    conversation.assert_slow(node);
    wait_for_state(node, |state| *state == State::Off(Obstacle::NotWanted));
}

#[test]
fn connections_through_wireguard_stay_out() {
    require_features(&[Feature::WireGuard]);
    let (server, client, cluster) = start(Mode::Wireguard);
    let node = &cluster.nodes[0].host;
    connect_outside(&server, &cluster).wait_until_fast(node);
    connect(&client, &server, 0).assert_slow(node);
}

#[test]
fn connections_through_ipvs_stay_out() {
    let mut shop = shop_with_service(1);
    shop.cluster.delete(&ingress_policy("server", json!([])));
    let node = &shop.cluster.nodes[1].host;
    connect_outside(&shop.client, &shop.cluster).wait_until_fast(node);
    let (addresses, port) = service();
    Conversation::open(&shop.client.sandbox, (addresses[0], port), &shop.server.sandbox, PORT).assert_slow(node);
}
