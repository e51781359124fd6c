//! Connections that are opened while another program has deleted the rules of the policies, and the server has no tc
//! filters, as on a node with a flowtable.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_kubernetes::policy::Enforcer;
use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};
use system::monitoring::echo;

use crate::cluster::Pod;
use crate::packets::{assert_dropped, establish};
use crate::probes::{deliver, drain};
use crate::shop::{PORT, Shop, assert_arrives, bind, egress_policy, ingress_policy, peer};

const DELETE_TABLE: &str = "nft delete table inet cnm-policy";

/// Deletes the server's tc filters if it has any, and then its rules with `command`.
fn open_gap(shop: &Shop, command: &str) {
    shop.tc("filter delete dev VETH ingress");
    shop.tc("filter delete dev VETH egress");
    shop.cluster.nodes[0].host.run(command);
}

/// Both ends of a TCP connection.
struct Streams {
    client: TcpStream,
    server: TcpStream,
}

impl Streams {
    fn open(client: &Pod, address: IpAddr, listener: &TcpListener) -> Self {
        let client = client.sandbox.enter(|| TcpStream::connect((address, PORT))).unwrap();
        Self { client, server: listener.accept().unwrap().0 }
    }

    /// Asserts that data passes in both directions, if the server sends first.
    #[track_caller]
    fn assert_open(&self) {
        for (mut sender, mut receiver) in [(&self.server, &self.client), (&self.client, &self.server)] {
            sender.write_all(b"x").unwrap();
            receiver.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            receiver.read_exact(&mut [0]).unwrap();
        }
    }

    /// Asserts that no data passes, even if the server sends first.
    #[track_caller]
    fn assert_ended(&self) {
        for (mut sender, mut receiver) in [(&self.server, &self.client), (&self.client, &self.server)] {
            deliver(|| sender.write_all(b"x").unwrap());
            receiver.set_nonblocking(true).unwrap();
            assert_eq!(receiver.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        }
    }
}

/// Whether the server's node tracks connections during the gap.
#[derive(Clone, Copy, PartialEq)]
enum Tracking {
    On,
    Off,
    /// Tracking starts again before the policies' rules are back, and picks connections up from their servers.
    Resumed,
}

/// Lets the server's node restore its rules, and returns what the node says about the gap.
fn restore(shop: &Shop) -> Vec<String> {
    shop.cluster.nodes[0].with_enforcer(Enforcer::maintain);
    shop.cluster.nodes[0].with_enforcer(Enforcer::take_gap_messages)
}

/// Saves the result of the server's ADD, as a runtime does.
fn save_result(shop: &Shop) {
    let id = shop.server.sandbox.name();
    let ips = shop.server.addresses.map(|address| json!({"address": ipnet::IpNet::from(address)}));
    let saved = json!({
        "kind": "cniCacheV1", "containerId": id, "ifName": "eth0", "networkName": "cluster-pods",
        "netns": shop.server.sandbox.path(), "result": {"ips": ips},
    });
    shop.cluster.nodes[0].host.write_file(&format!("/var/lib/cni/results/cluster-pods-{id}-eth0"), saved.to_string());
}

fn assert_only_refused_connections_end(client_node: usize, tracking: Tracking) {
    let mut shop = Shop::new(client_node);
    save_result(&shop);
    let listener = shop.server.sandbox.enter(|| TcpListener::bind(("::", PORT))).unwrap();
    let addresses = shop.server.addresses;
    let open = |client: &Pod| addresses.map(|address| Streams::open(client, address, &listener));

    shop.cluster.apply(&ingress_policy("server", json!([])));
    let older = open(&shop.stranger);
    shop.cluster.apply(&ingress_policy("server", json!([peer("client")])));
    // If the server is taken for the client, the refused connections pass, and the allowed ones do not.
    let mut egress = egress_policy("server", json!([peer("stranger")]));
    egress["spec"]["egress"][0]["ports"] = json!([]);
    shop.cluster.apply(&egress);
    assert_eq!(restore(&shop), [""; 0]);

    open_gap(&shop, if tracking == Tracking::On { DELETE_TABLE } else { "nft flush ruleset" });
    let allowed = open(&shop.client);
    let refused = open(&shop.stranger);
    if tracking == Tracking::Resumed {
        shop.cluster.nodes[0].synchronize_routes();
        allowed.iter().chain(&refused).for_each(Streams::assert_open);
    }
    let messages = restore(&shop);

    refused.iter().for_each(Streams::assert_ended);
    allowed.iter().chain(&older).for_each(Streams::assert_open);
    assert!(messages.len() == 1 && messages[0].ends_with("refused connections of that time: 2"), "{messages:?}");
    assert_eq!(restore(&shop), [""; 0]);
}

#[test]
fn only_the_refused_tcp_connections_of_a_gap_end() {
    assert_only_refused_connections_end(1, Tracking::On);
}

#[test]
fn refused_connections_end_although_conntrack_has_not_seen_them() {
    for client_node in 0..2 {
        assert_only_refused_connections_end(client_node, Tracking::Off);
    }
}

#[test]
fn refused_connections_end_although_conntrack_has_taken_the_server_for_the_client() {
    assert_only_refused_connections_end(0, Tracking::Resumed);
}

#[test]
fn an_allowed_connection_from_a_low_port_to_a_high_port_continues() {
    let shop = Shop::new(0);
    save_result(&shop);
    shop.server.sandbox.set_sysctl("net/ipv4/ip_local_port_range", "10000 30000");
    let target = (shop.stranger.addresses[0], 50051);
    let listener = shop.stranger.sandbox.enter(|| TcpListener::bind(target)).unwrap();

    open_gap(&shop, "nft flush ruleset");
    let client = shop.server.sandbox.enter(|| TcpStream::connect(target)).unwrap();
    let streams = Streams { client, server: listener.accept().unwrap().0 };
    let messages = restore(&shop);

    assert!(messages.len() == 1 && messages[0].ends_with("refused connections of that time: 0"), "{messages:?}");
    streams.assert_open();
}

#[test]
fn a_refused_udp_flow_stays_ended_after_another_gap_and_in_a_saved_ruleset() {
    let shop = Shop::new(0);
    let host = &shop.cluster.nodes[0].host;
    let sockets =
        [0, 1].map(|family| [&shop.server, &shop.client, &shop.stranger].map(|pod| bind(pod, pod.addresses[family])));
    let assert_only_the_client_passes = || {
        for [server, client, stranger] in &sockets {
            assert_dropped(server, stranger, b"response");
            assert_dropped(stranger, server, b"request");
            establish(server, client);
        }
    };

    open_gap(&shop, DELETE_TABLE);
    for [server, client, stranger] in &sockets {
        establish(client, server);
        establish(stranger, server);
    }
    restore(&shop);
    assert_only_the_client_passes();

    open_gap(&shop, DELETE_TABLE);
    for [server, _, stranger] in &sockets {
        assert_arrives(server, stranger, b"the server sends first");
    }
    restore(&shop);
    assert_only_the_client_passes();

    host.write_file("/run/saved.nft", format!("flush ruleset\n{}\n", host.run("nft list ruleset")));
    host.run("nft -f /run/saved.nft");
    restore(&shop);
    assert_only_the_client_passes();
}

#[test]
fn a_gap_during_a_restart_of_the_daemon_is_noticed_and_a_running_ping_ends() {
    let mut shop = Shop::new(0);
    let server = shop.server.addresses[0];
    let socket = shop.stranger.sandbox.enter(|| Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)));
    let socket = UdpSocket::from(socket.unwrap());
    let count_replies = || {
        deliver(|| {
            socket.send_to(&echo::request(server, 1), (server, 0)).unwrap();
        });
        drain(&socket).len()
    };

    shop.cluster.restart_daemon(0);
    assert_eq!(restore(&shop), [""; 0]);

    shop.cluster.nodes[0].daemon = None;
    open_gap(&shop, DELETE_TABLE);
    assert_eq!(count_replies(), 1);
    shop.cluster.restart_daemon(0);
    assert_eq!(restore(&shop).len(), 1);
    assert_eq!(count_replies(), 0);
}
