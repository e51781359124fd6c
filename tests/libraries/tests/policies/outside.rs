//! Machines of the LAN that address pods directly.

use std::net::{IpAddr, UdpSocket};

use serde_json::{Value, json};

use crate::cluster::{Addresses, node_addresses, outside_addresses, pod_cidrs};
use crate::packets::{assert_dropped, establish};
use crate::shop::{PORT, Shop, assert_access, assert_arrives, bind, ingress_policy, pod};

fn blocks(subnets: impl IntoIterator<Item = impl ToString>) -> Value {
    subnets.into_iter().map(|subnet| json!({"ipBlock": {"cidr": subnet.to_string()}})).collect()
}

fn single_addresses(addresses: Addresses) -> Value {
    blocks(addresses.map(ipnet::IpNet::from))
}

/// Lets the LAN's station reach the pods of node 0 through `node`.
fn route_through(shop: &Shop, node: usize) {
    let routes = pod_cidrs(0).into_iter().zip(node_addresses(node));
    shop.cluster
        .lan
        .station
        .ip_batch(&Vec::from_iter(routes.map(|(cidr, via)| format!("route replace {cidr} via {via}"))));
}

#[test]
fn a_machine_that_routes_through_a_node_passes_neither_as_that_node_nor_as_a_pod() {
    let mut shop = Shop::new(1);
    let open = shop.cluster.start_pod(pod("open"), 0, 5);
    route_through(&shop, 1);
    let all_but_the_lan = json!([
        {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.1.2.0/27"]}},
        {"ipBlock": {"cidr": "::/0", "except": ["fd00:1:2::/120"]}},
    ]);

    for (peers, admits_station) in [
        (single_addresses(node_addresses(1)), false),
        (blocks(["10.244.0.0/16", "fd00:244::/48"]), false),
        (all_but_the_lan, false),
        (blocks(["0.0.0.0/0", "::/0"]), true),
        (json!([]), true),
    ] {
        shop.cluster.apply(&ingress_policy("server", peers));
        let clients = [(&*shop.cluster.lan.station, admits_station), (&*shop.cluster.nodes[1].host, true)];
        assert_access(&shop.server, (shop.server.addresses, PORT), &clients);
    }
    assert_access(&open, (open.addresses, PORT), &[(&shop.cluster.lan.station, true)]);

    route_through(&shop, 0);
    shop.cluster.apply(&ingress_policy("server", single_addresses(outside_addresses())));
    assert_access(&shop.server, (shop.server.addresses, PORT), &[(&shop.cluster.lan.station, true)]);
}

#[test]
fn a_machine_with_a_pods_address_neither_opens_nor_joins_a_flow() {
    for (client_node, entry_node) in [(0, 0), (1, 0), (1, 1)] {
        let shop = Shop::new(client_node);
        let station = &shop.cluster.lan.station;
        route_through(&shop, entry_node);
        station.set_sysctl("net/ipv6/ip_nonlocal_bind", "1");
        station.run(&format!("ip address add {} dev lo", shop.client.addresses[0]));
        // The station's ARP requests must have its real address.
        station.set_sysctl("net/ipv4/conf/all/arp_announce", "2");
        let forge = |address: IpAddr| station.enter(|| UdpSocket::bind((address, PORT))).unwrap();

        let sockets = [0, 1].map(|family| {
            let server = bind(&shop.server, shop.server.addresses[family]);
            let forger = forge(shop.client.addresses[family]);
            station.assert_reaches(node_addresses(entry_node)[family]);
            assert_dropped(&forger, &server, b"new");
            establish(&bind(&shop.client, shop.client.addresses[family]), &server);
            assert_dropped(&forger, &server, b"established");
            (forger, server)
        });

        // Without cnm's rule, the forged packets must arrive.
        shop.cluster.nodes[entry_node].host.run("nft flush chain inet cnm-pods outside-of-tunnel");
        for (forger, server) in &sockets {
            assert_arrives(forger, server, b"forged");
        }
    }
}
