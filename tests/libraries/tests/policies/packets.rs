//! Packets that are not the first one of an ordinary connection.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use serde_json::json;

use crate::cluster::Pod;
use crate::probes::{deliver, drain};
use crate::shop::{PORT, Shop, assert_arrives, bind, bind_port, egress_policy, ingress_policy, peer, pod, send};

#[track_caller]
pub(crate) fn assert_dropped(from: &UdpSocket, to: &UdpSocket, payload: &[u8]) {
    deliver(|| send(from, to, payload));
    assert!(drain(to).is_empty(), "a datagram from {from:?} reaches {to:?}");
}

#[track_caller]
pub(crate) fn establish(client: &UdpSocket, server: &UdpSocket) {
    assert_arrives(client, server, b"request");
    assert_arrives(server, client, b"response");
}

#[test]
fn a_forged_source_neither_opens_nor_joins_a_flow() {
    for client_node in 0..2 {
        let shop = Shop::new(client_node);
        shop.assert_access([true, false]);
        shop.stranger.sandbox.set_sysctl("net/ipv6/ip_nonlocal_bind", "1");
        shop.stranger.sandbox.run(&format!("ip address add {} dev eth0", shop.client.addresses[0]));
        let sockets = [0, 1].map(|family| {
            let server = bind(&shop.server, shop.server.addresses[family]);
            let client = bind(&shop.client, shop.client.addresses[family]);
            let forger = bind(&shop.stranger, shop.client.addresses[family]);
            assert_dropped(&forger, &server, b"new");
            establish(&client, &server);
            assert_dropped(&forger, &server, b"established");
            (forger, server)
        });

        // Without cnm's rule, the forged packets must arrive.
        shop.cluster.nodes[client_node].host.run("nft flush chain inet cnm-policy prerouting");
        for (forger, server) in &sockets {
            assert_arrives(forger, server, b"forged");
        }
    }
}

/// Gives the client's addresses to a pod that the server does not accept.
fn assert_successor_inherits_no_flow(client_node: usize, stopped_daemon: Option<usize>) {
    let mut shop = Shop::new(client_node);
    let servers = shop.server.addresses.map(|address| bind(&shop.server, address));
    // Each direction is tested with its own flow, because even a refused datagram opens a flow on the sender's node.
    let bind_two = |pod: &Pod, address: IpAddr| [bind(pod, address), bind_port(pod, address, PORT + 1)];
    for (address, server) in shop.client.addresses.into_iter().zip(&servers) {
        for client in bind_two(&shop.client, address) {
            establish(&client, server);
        }
    }
    shop.cluster.apply(&ingress_policy("successor", json!([peer("nobody")])));

    if let Some(node) = stopped_daemon {
        shop.cluster.nodes[node].daemon = None;
    }
    shop.cluster.delete_pod(&shop.client);
    if let Some(node) = stopped_daemon {
        shop.cluster.restart_daemon(node);
    }
    let successor = shop.cluster.start_pod(pod("successor"), client_node, 3);

    for (address, server) in successor.addresses.into_iter().zip(&servers) {
        let [receiver, sender] = bind_two(&successor, address);
        assert_dropped(server, &receiver, b"response");
        assert_dropped(&sender, server, b"request");
    }
}

#[test]
fn a_reused_address_inherits_no_flow_within_a_node() {
    assert_successor_inherits_no_flow(0, None);
}

#[test]
fn a_reused_address_inherits_no_flow_between_nodes() {
    assert_successor_inherits_no_flow(1, None);
}

#[test]
fn a_reused_address_inherits_no_flow_if_its_node_missed_the_deletion() {
    assert_successor_inherits_no_flow(0, Some(0));
}

#[test]
fn the_metrics_count_refused_packets_but_not_the_test_packets_of_cnm() {
    let mut shop = Shop::new(1);
    let count = |shop: &Shop| -> u64 {
        shop.cluster.nodes.iter().map(|machine| machine.with_enforcer(|enforcer| enforcer.report().refusals)).sum()
    };
    let trace = |shop: &Shop, server: IpAddr| {
        let host = &shop.cluster.nodes[1].host;
        let command =
            format!("{} trace {} {server}", host.plugins().program("cnm").display(), shop.stranger.sandbox.path());
        host.try_run(&command).text()
    };

    // The server's node refuses these packets, and after the egress policy the client's node.
    for server in shop.server.addresses {
        trace(&shop, server);
    }
    shop.cluster.apply(&egress_policy("stranger", json!([peer("nobody")])));
    for server in shop.server.addresses {
        let output = trace(&shop, server);
        assert!(output.contains("the client is isolated"), "{output}");
    }
    assert_eq!(count(&shop), 0);

    for family in 0..2 {
        let [server, stranger] = [&shop.server, &shop.stranger].map(|pod| bind(pod, pod.addresses[family]));
        assert_dropped(&stranger, &server, b"refused");
    }
    assert_eq!(count(&shop), 2);
}

#[test]
fn fragments_are_judged_by_the_port_of_their_datagram() {
    let mut shop = Shop::new(1);
    shop.cluster.apply(&egress_policy("client", json!([peer("server")])));
    for family in 0..2 {
        let [server, client, stranger] =
            [&shop.server, &shop.client, &shop.stranger].map(|pod| bind(pod, pod.addresses[family]));
        let other_port = bind_port(&shop.server, shop.server.addresses[family], PORT + 1);
        assert_arrives(&client, &server, &[1; 5000]);
        assert_arrives(&server, &client, &[2; 5000]);
        assert_dropped(&stranger, &server, &[3; 5000]);
        assert_dropped(&client, &other_port, &[4; 5000]);
    }
}

#[test]
fn icmp_errors_of_an_allowed_flow_pass_between_isolated_pods() {
    let mut shop = Shop::new(1);
    shop.cluster.apply(&egress_policy("server", json!([peer("nobody")])));
    shop.cluster.apply(&ingress_policy("client", json!([peer("nobody")])));
    for family in 0..2 {
        let client = bind(&shop.client, shop.client.addresses[family]);
        client.connect((shop.server.addresses[family], PORT)).unwrap();
        client.send(b"nobody listens").unwrap();
        assert_eq!(client.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
}
