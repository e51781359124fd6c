//! Policies with WireGuard, with kube-proxy's mode IPVS and with the fast path, which need their kernel modules.

mod fast_path;

use std::net::SocketAddr;

use cnm_tests::{Feature, require_features};
use pod_routes::Mode;
use serde_json::json;

use crate::cluster::{Addresses, node_addresses};
use crate::shop::{PORT, Shop, assert_access, egress_policy, ingress_policy, peer};

const SERVICE_PORT: u16 = 80;
const NODE_PORT: u16 = 30080;
/// A node port with `externalTrafficPolicy: Local`, which keeps the client's address.
const LOCAL_NODE_PORT: u16 = 30081;

/// What kube-proxy masquerades: node ports, clients of a service that are not pods, and a pod that reaches itself.
const MASQUERADING: &str = "table inet kube-proxy {
    chain services {
        ip daddr 10.96.0.10 ip saddr != 10.244.0.0/16 meta mark set 0x4000
        ip6 daddr fd00:96::10 ip6 saddr != fd00:244::/32 meta mark set 0x4000
        meta l4proto { tcp, udp } th dport 30080 fib daddr type local meta mark set 0x4000
    }
    chain prerouting { type nat hook prerouting priority -100; jump services; }
    chain output { type nat hook output priority -100; jump services; }
    chain postrouting {
        type nat hook postrouting priority 100;
        ip saddr 10.244.0.2 ip daddr 10.244.0.2 masquerade
        ip6 saddr fd00:244::2 ip6 daddr fd00:244::2 masquerade
        meta mark 0x4000 meta mark set 0 masquerade
    }
}
";

fn service() -> (Addresses, u16) {
    (["10.96.0.10", "fd00:96::10"].map(|address| address.parse().unwrap()), SERVICE_PORT)
}

/// Returns a shop whose server is the backend of a service on both nodes.
fn shop_with_service(client_node: usize) -> Shop {
    require_features(&[Feature::Dummy]);
    let shop = Shop::new(client_node);
    for (node, machine) in shop.cluster.nodes.iter().enumerate() {
        let mut rules = String::new();
        let frontends = [service(), (node_addresses(node), NODE_PORT), (node_addresses(node), LOCAL_NODE_PORT)];
        for (addresses, port) in frontends {
            for (address, server) in addresses.into_iter().zip(shop.server.addresses) {
                let frontend = SocketAddr::new(address, port);
                let backend = SocketAddr::new(server, PORT);
                for protocol in ["-t", "-u"] {
                    rules += &format!("-A {protocol} {frontend} -s rr\n-a {protocol} {frontend} -r {backend} -m\n");
                }
            }
        }

        let host = &machine.host;
        host.write_file("/run/ipvs", rules);
        let _ = host.start("sh", &["-c", "ipvsadm --restore </run/ipvs"]).finish().expect_success();
        host.set_sysctl("net/ipv4/vs/conntrack", "1");
        host.run("ip link add kube-ipvs0 type dummy");
        host.ip_batch(&service().0.map(|address| format!("address add {address} dev kube-ipvs0")));
        host.write_file("/run/kube-proxy.nft", MASQUERADING);
        host.run("nft -f /run/kube-proxy.nft");
    }
    shop
}

#[test]
fn random_policies_hold_with_wireguard() {
    require_features(&[Feature::WireGuard]);
    crate::seeded::run_seed(1, Mode::Wireguard);
}

fn assert_policies_see_the_backend(client_node: usize) {
    let mut shop = shop_with_service(client_node);
    let only_client = [(&*shop.client.sandbox, true), (&*shop.stranger.sandbox, false)];
    assert_access(&shop.server, service(), &only_client);

    shop.cluster.apply(&ingress_policy("server", json!([])));
    assert_access(&shop.server, service(), &[(&shop.stranger.sandbox, true)]);

    shop.cluster.apply(&egress_policy("client", json!([peer("server")])));
    shop.cluster.apply(&egress_policy("stranger", json!([peer("nobody")])));
    assert_access(&shop.server, service(), &only_client);
    assert_access(&shop.server, (node_addresses(client_node), NODE_PORT), &only_client);

    // Responses must pass although policies refuse connections in their direction.
    shop.cluster.apply(&egress_policy("server", json!([peer("nobody")])));
    shop.cluster.apply(&ingress_policy("client", json!([peer("nobody")])));
    assert_access(&shop.server, service(), &only_client);
}

#[test]
fn policies_hold_through_ipvs_to_a_local_backend() {
    assert_policies_see_the_backend(0);
}

#[test]
fn policies_hold_through_ipvs_to_a_remote_backend() {
    assert_policies_see_the_backend(1);
}

#[test]
fn a_pod_is_reached_through_ipvs_by_itself_and_by_its_node() {
    let mut shop = shop_with_service(0);
    shop.cluster.apply(&egress_policy("server", json!([peer("nobody")])));
    let [own_node, other_node] = &shop.cluster.nodes;
    let clients = [(&*shop.server.sandbox, true), (&*own_node.host, true), (&*other_node.host, false)];
    assert_access(&shop.server, service(), &clients);
}

#[test]
fn a_node_port_of_ipvs_needs_an_ip_block() {
    let mut shop = shop_with_service(0);
    let outside = ["10.1.2.20/32", "fd00:1:2::20/128"];
    let other_node = ["10.1.2.101/32", "fd00:1:2::101/128"];
    for (blocks, open_node) in [(outside, 0), (other_node, 1)] {
        shop.cluster.apply(&ingress_policy("server", json!(blocks.map(|cidr| json!({"ipBlock": {"cidr": cidr}})))));
        for (node, port) in [(0, NODE_PORT), (0, LOCAL_NODE_PORT), (1, NODE_PORT)] {
            let clients = [(&*shop.cluster.lan.station, node == open_node)];
            assert_access(&shop.server, (node_addresses(node), port), &clients);
        }
    }
}
