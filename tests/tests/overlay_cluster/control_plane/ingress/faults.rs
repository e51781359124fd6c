//! Ingress ports, while containers, agents and firewall rules come and go. `cnm` creates the networks.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use cnm_tests::cluster::{Agents, Cluster, Family, Node, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Namespace, Sandbox, eventually};
use serde_json::json;

use crate::control_plane::ingress::PORT;

/// Creates hosts that have the network `shop`, and no container.
pub(crate) fn create_network(hosts: usize, subnet: &str) -> (Agents, Cluster) {
    let cluster = Cluster::build(Plan::hosts(hosts).switched());
    let agents = Agents::start(&cluster);
    for host in cluster.hosts() {
        host.cnm(&format!("network create -d overlay -o ingress -o vni=94 {subnet} shop"));
    }
    (agents, cluster)
}

/// Connects a container that publishes its port 80 as these ports of all hosts, with TCP and UDP.
#[track_caller]
pub(crate) fn start(host: &Node, name: &str, ports: impl IntoIterator<Item = u16>) -> (NamedServer, Sandbox) {
    let sandbox = host.sandbox(name);
    let mappings =
        |port| ["tcp", "udp"].map(|protocol| json!({"hostPort": port, "containerPort": 80, "protocol": protocol}));
    let mappings: Vec<_> = ports.into_iter().flat_map(mappings).collect();
    host.cnm(&format!("connect shop {name} --cap {}", json!({"portMappings": mappings})));
    (NamedServer::start(&sandbox, 80, name), sandbox)
}

pub(crate) fn port_of(host: &Node) -> SocketAddr {
    SocketAddr::new(host.address(Family::V4, 0), PORT)
}

#[track_caller]
pub(crate) fn assert_answers(client: &Namespace, target: SocketAddr, name: &str) {
    for udp in [false, true] {
        eventually(&format!("{name} answers {} at {target}", client.label()), || match ask(client, target, udp) {
            answer if answer.starts_with(name) => Ok(()),
            answer => Err(answer),
        });
    }
}

/// A UDP client that keeps its source port, like a VPN or a telephone. Each packet renews the tracked connection.
struct UdpClient(UdpSocket);

impl UdpClient {
    fn connect(cluster: &Cluster, target: SocketAddr) -> Self {
        let socket = cluster.outside().enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        socket.set_read_timeout(Some(Duration::from_millis(300))).expect("a time limit");
        socket.connect(target).expect("a route");
        Self(socket)
    }

    fn ask(&self) -> std::io::Result<String> {
        let mut buffer = [0; 128];
        self.0.send(b"?")?;
        let length = self.0.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    #[track_caller]
    fn assert_answers(&self, name: &str) {
        eventually(&format!("{name} answers the client"), || match self.ask() {
            Ok(answer) if answer.starts_with(name) => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
    }
}

#[test]
fn a_udp_client_with_one_source_port_always_finds_a_container() {
    let (mut agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let client = UdpClient::connect(&cluster, port_of(entry));
    assert!(client.ask().is_err(), "the port has no container yet");
    let _one = start(other, "one", [PORT]);
    client.assert_answers("one");

    let _two = start(other, "two", [PORT]);
    other.cnm("disconnect shop one");
    client.assert_answers("two");

    agents.kill(entry);
    let _three = start(other, "three", [PORT]);
    other.cnm("disconnect shop two");
    agents.restart(entry);
    client.assert_answers("three");
    drop(agents);
}

#[test]
fn a_udp_client_leaves_a_drained_container() {
    let (agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let _old = start(cluster.host(2), "old", [PORT]);
    let clients = [1, 2].map(|host| UdpClient::connect(&cluster, port_of(cluster.host(host))));
    clients.iter().for_each(|client| client.assert_answers("old"));

    let _new = start(cluster.host(1), "new", [PORT]);
    cluster.host(2).cnm("drain old");
    clients.iter().for_each(|client| client.assert_answers("new"));
    drop(agents);
}

#[test]
fn hosts_and_containers_are_clients_too() {
    let (agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let (_server, web) = start(other, "web", [PORT]);
    let neighbour = entry.sandbox("neighbour");
    entry.cnm("connect shop neighbour");
    // This container's default route leads to another network.
    let stranger = entry.sandbox("stranger");
    entry.cnm("network create --subnet 10.7.0.0/24 back");
    entry.cnm("connect back stranger");
    for target in [port_of(entry), port_of(other)] {
        for client in [&***entry, &***other, &web, &neighbour, &stranger] {
            assert_answers(client, target, "web");
        }
    }
    assert_answers(entry, ([127, 0, 0, 1], PORT).into(), "web");

    // A container whose default route leads to another network answers TCP.
    other.cnm("disconnect shop web");
    other.cnm("network create --subnet 10.8.0.0/24 back");
    let both = other.sandbox("both");
    other.cnm("connect back both");
    other.cnm(&format!(
        "connect shop both --cap {}",
        json!({"portMappings": [{"hostPort": PORT, "containerPort": 80}]})
    ));
    let _server = NamedServer::start(&both, 80, "both");
    let expected = format!("both {}", cluster.outside_address(Family::V4));
    eventually("it sees the client", || match ask(cluster.outside(), port_of(entry), false) {
        answer if answer == expected => Ok(()),
        answer => Err(answer),
    });
    drop(agents);
}

#[test]
fn containers_with_only_ipv6_reach_each_other_and_answer_on_every_host() {
    let (agents, cluster) = create_network(2, "--ipv4=false --ipv6 --subnet fd00:94::/48");
    let containers: Vec<_> = cluster.hosts().map(|host| start(host, host.label(), [PORT])).collect();
    let address = containers[1].1.addresses("eth0")[0].address.addr();
    containers[0].1.assert_reaches(address);
    for host in cluster.hosts() {
        for name in ["h1", "h2"] {
            assert_answers(cluster.outside(), SocketAddr::new(host.address(Family::V6, 0), PORT), name);
        }
    }
    drop(agents);
}

#[test]
fn a_host_without_a_container_is_repaired_and_not_pruned_and_its_network_leaves_nothing() {
    let (agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let (_server, web) = start(other, "web", [PORT]);
    let _unpublished = NamedServer::start(&web, 81, "unpublished");
    assert_answers(cluster.outside(), port_of(entry), "web");
    entry.cnm("prune shop");
    entry.cnm("prune --force");
    assert_answers(cluster.outside(), port_of(entry), "web");

    // A machine in the LAN of the host, with a route to the ingress addresses.
    cluster.router().run(&format!("ip route add 240.0.0.0/4 via {}", port_of(entry).ip()));
    let ask_directly = || ask(cluster.router(), ([240, 16, 0, 1], 81).into(), false);
    assert_eq!(ask_directly(), "no answer");
    entry.run("nft flush ruleset");
    assert!(ask_directly().starts_with("unpublished"), "only the firewall prevents it");
    entry.allow_accept_rules(&[]);
    entry.run("iptables -P FORWARD DROP");
    entry.cnm("repair");
    assert_answers(cluster.outside(), port_of(entry), "web");
    assert_eq!(ask_directly(), "no answer");

    other.cnm("disconnect shop web");
    let assert_no_rules_with = |words: &[&str]| {
        eventually("nothing is left", || match entry.run("nft list ruleset") {
            rules if words.iter().any(|word| rules.contains(word)) => Err(rules),
            _ => Ok(()),
        });
    };
    assert_no_rules_with(&["8080"]);
    entry.cnm("network rm shop");
    assert_no_rules_with(&["ov94", "240.32.", "02:76:"]);
    assert!(!entry.has_link("vx94") && entry.run("ip netns").is_empty());
    drop(agents);
}

/// The kernel looks through all tracked connections for each request, so the agent must not make one for each port.
#[test]
fn the_connections_of_many_ports_are_listed_at_once() {
    let (agents, cluster) = create_network(2, "--subnet 10.94.0.0/16");
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let _many = start(other, "many", PORT..PORT + 200);
    assert_answers(cluster.outside(), SocketAddr::new(port_of(entry).ip(), PORT + 199), "many");
    let sockets = agents.count_netfilter_sockets(entry, || {
        other.cnm("disconnect shop many");
        let _next = start(other, "next", [PORT + 200]);
        assert_answers(cluster.outside(), SocketAddr::new(port_of(entry).ip(), PORT + 200), "next");
    });
    assert!((1..200).contains(&sockets), "{sockets} requests");
    drop(agents);
}
