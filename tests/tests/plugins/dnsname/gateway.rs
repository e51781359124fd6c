//! DNS queries to a network's gateway address, from the host and from containers that have no resolver sockets in their
//! sandbox.

mod released;

use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_tests::{Host, Namespace, Running, UPLINK, dns_messages, eventually};
use serde_json::json;
use simple_dns::TYPE;

use super::server::kill_servers;
use super::smoke::use_resolver;
use super::{Container, Network, RESOLVER, ip};

const TABLE: &str = "inet cnm-gateway-dns";
/// What the DNS server of the host answers for `db.consul`.
const CONSUL: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 53));

/// Connects a container whose queries leave the sandbox, as with a virtual machine of Kata Containers.
fn attach_like_kata(host: &Host, network: &Network, name: &str) -> Container {
    let container = network.attach(host, name, &[]);
    container.sandbox.run("nft flush ruleset");
    container
}

/// Starts dnsmasq on port 53 of all addresses, for UDP and TCP.
fn start_dnsmasq(host: &Host) -> Running {
    let arguments = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --user=root --address=/consul/192.0.2.53";
    let server = host.start("dnsmasq", &arguments.split(' ').collect::<Vec<_>>());
    host.assert_resolves(Ipv4Addr::LOCALHOST.into(), "db.consul", &[CONSUL]);
    server
}

/// Checks that a client finds a container at both gateways, by UDP and TCP.
#[track_caller]
fn assert_finds(client: &Namespace, network: &Network, container: &Container) {
    let (name, addresses) = (container.sandbox.name(), container.addresses());
    for gateway in network.servers {
        client.assert_resolves(gateway, name, &addresses);
        assert_eq!(eventually("a response by TCP", || client.resolve_by_tcp(gateway, name)), addresses[..1]);
    }
}

fn query(name: &str) -> Vec<u8> {
    dns_messages::query(name, TYPE::A)
}

/// An upstream server of the host that never responds.
struct SilentUpstream(UdpSocket);

impl SilentUpstream {
    fn start(host: &Host) -> Self {
        use_resolver(host, "127.0.0.53");
        let socket = host.enter(|| UdpSocket::bind("127.0.0.53:53")).expect("a socket");
        socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        Self(socket)
    }

    /// Returns the first labels of the queries that arrive until there is a pause.
    fn receive(&self) -> Vec<String> {
        let mut buffer = [0; 512];
        let next = || {
            self.0.recv(&mut buffer).ok()?;
            Some(String::from_utf8_lossy(&buffer[13..13 + usize::from(buffer[12])]).into_owned())
        };
        std::iter::from_fn(next).take(10_000).collect()
    }
}

fn send_query(client: &Namespace, source: IpAddr, gateway: IpAddr, label: &str) {
    let socket = client.enter(|| UdpSocket::bind((source, 0))).expect("a socket");
    socket.send_to(&query(label), (gateway, 53)).expect("send a query");
}

#[test]
fn the_host_and_containers_get_responses_while_port_53_is_free() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = attach_like_kata(&host, &web, "one");
    assert_eq!(host.run("ss -Hlntu sport = :53"), "");
    assert_finds(&host, &web, &one);
    assert_finds(&one.sandbox, &web, &one);

    // Without offloading, the checksums must be right after the ports were rewritten.
    one.sandbox.run("ethtool -K eth0 tx off rx off");
    host.run("ethtool -K br-web tx off");
    assert_finds(&one.sandbox, &web, &one);
}

#[test]
fn a_dns_server_of_the_host_answers_everybody_except_the_containers() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let outside = host.outside();
    outside.run(&format!("ip route add 10.1.0.0/16 via {}", UPLINK[0]));
    let earlier = attach_like_kata(&host, &web, "earlier");
    let dnsmasq = start_dnsmasq(&host);
    let later = attach_like_kata(&host, &web, "later");

    assert_finds(&earlier.sandbox, &web, &later);
    assert_finds(&later.sandbox, &web, &earlier);
    outside.assert_resolves(web.servers[0], "db.consul", &[CONSUL]);
    for gateway in web.servers {
        host.assert_resolves(gateway, "db.consul", &[CONSUL]);
        assert_eq!(eventually("a response by TCP", || host.resolve_by_tcp(gateway, "db.consul")), [CONSUL]);
    }

    drop(dnsmasq);
    assert_finds(&host, &web, &earlier);
}

#[test]
fn an_internal_network_can_name_a_dns_server_at_its_gateway_but_gets_no_other() {
    let ((host, host_server), mut web) = (super::forwarding::host_with_server(), Network::new("web", 1));
    web.bridge = web.bridge.with("internal", true).with("dns", json!({ "nameservers": [web.servers[0]] }));
    let one = web.attach(&host, "one", &[]);
    dns_messages::assert_response(&one.sandbox, "db.consul", TYPE::A, "ServerFailure");
    assert!(host_server.clients().is_empty());

    let _server = dns_messages::UpstreamServer::start(&host, "10.1.1.1");
    dns_messages::assert_response(&one.sandbox, "db.consul", TYPE::A, "10.1.1.1");
}

#[test]
fn a_network_can_name_a_dns_server_at_its_gateway() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    let outside = host.outside();
    let _upstream = outside.start_dns_server(Ipv4Addr::new(192, 0, 2, 80));
    use_resolver(&host, cnm_tests::OUTSIDE[0]);
    web.bridge = web.bridge.with("dns", json!({ "nameservers": [web.servers[0]] }));
    let (one, two) = (web.attach(&host, "one", &[]), attach_like_kata(&host, &web, "two"));
    let clients = [(&one, RESOLVER), (&one, web.servers[0]), (&two, web.servers[0])];

    // Many configurations name the gateway although nothing listens there. Then the host's servers are asked.
    for (container, server) in clients {
        container.sandbox.assert_resolves(server, "db.consul", &[ip("192.0.2.80")]);
    }

    let _dnsmasq = start_dnsmasq(&host);
    for (container, server) in clients {
        container.sandbox.assert_resolves(server, "db.consul", &[CONSUL]);
        container.sandbox.assert_resolves(server, "one", &one.addresses());
    }
    web.check(&host, &one).succeeds_silently();
}

#[test]
fn other_networks_and_the_lan_get_no_response() {
    let (host, web, other) = (Host::new(), Network::new("web", 1), Network::new("other", 2));
    let outside = host.outside();
    outside.run(&format!("ip route add 10.1.0.0/16 via {}", UPLINK[0]));
    outside.run(&format!("ip route add fd00:1::/32 via {}", UPLINK[1]));
    let (one, stranger) = (attach_like_kata(&host, &web, "one"), other.attach(&host, "stranger", &[]));
    assert_finds(&one.sandbox, &web, &one);

    for gateway in web.servers {
        for client in [&outside, &stranger.sandbox] {
            client.assert_reaches(gateway);
            assert!(client.resolve(gateway, "one").is_err(), "{} at {gateway}", client.label());
            assert!(client.resolve_by_tcp(gateway, "one").is_err(), "{} at {gateway}", client.label());
        }
    }
}

#[test]
fn a_query_with_the_address_of_another_container_is_not_forwarded() {
    let (host, web, other) = (Host::new(), Network::new("web", 1), Network::new("other", 2));
    host.run("sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0");
    let upstream = SilentUpstream::start(&host);
    let (one, stranger) = (attach_like_kata(&host, &web, "one"), other.attach(&host, "stranger", &[]));

    for (address, gateway) in one.addresses().into_iter().zip(web.servers) {
        stranger.sandbox.assert_reaches(gateway);
        let flag = if address.is_ipv6() { "nodad" } else { "" };
        stranger.sandbox.run(&format!("ip address add {address} dev lo {flag}"));
        send_query(&stranger.sandbox, address, gateway, "forged");

        let label = format!("real{}", u8::from(address.is_ipv6()));
        eventually("the query of the container is forwarded", || {
            send_query(&one.sandbox, address, gateway, &label);
            let labels = upstream.receive();
            assert!(!labels.contains(&"forged".to_owned()), "{gateway}");
            if labels.contains(&label) { Ok(()) } else { Err(format!("{labels:?}")) }
        });
    }
}

#[test]
fn each_container_has_its_own_limits() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let upstream = SilentUpstream::start(&host);
    let (busy, calm) = (attach_like_kata(&host, &web, "busy"), attach_like_kata(&host, &web, "calm"));
    let gateway = web.servers[0];

    let _idle: Vec<TcpStream> =
        busy.sandbox.enter(|| (0..120).map(|_| TcpStream::connect((gateway, 53)).expect("a connection")).collect());
    let response = dns_messages::exchange(&calm.sandbox, gateway, dns_messages::Transport::Tcp, &query("calm"));
    assert_eq!(dns_messages::describe(&response.expect("a response")), "10.1.1.3");

    // Send the queries in batches that fit into the buffer of the resolver's socket.
    let socket = busy.sandbox.enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    for batch in 0..12 {
        for number in 0..100 {
            socket.send_to(&query(&format!("busy{batch}-{number}")), (gateway, 53)).expect("send a query");
        }
        calm.sandbox.assert_resolves(gateway, "calm", &calm.addresses());
    }
    upstream.receive();
    let client = calm.sandbox.enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    client.set_nonblocking(true).expect("a socket that does not block");
    eventually("the query of the other container is forwarded", || {
        client.send_to(&query("wanted"), (gateway, 53)).expect("send a query");
        let labels = upstream.receive();
        if labels.contains(&"wanted".to_owned()) {
            return Ok(());
        }
        assert!(client.recv(&mut [0; 512]).is_err(), "the query is refused");
        Err(format!("{} other queries", labels.len()))
    });
}

#[test]
fn a_firewall_of_the_host_needs_to_accept_only_port_53() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = attach_like_kata(&host, &web, "one");
    let chain = |hook: &str| {
        format!(
            "chain {hook} {{ type filter hook {hook} priority 0; policy drop; meta l4proto ipv6-icmp accept; \
             ct state established accept; ct state new th dport 53 accept; }}\n"
        )
    };
    host.write_file("/run/firewall.nft", format!("table inet filter {{\n{}{}}}\n", chain("input"), chain("output")));
    host.run("nft -f /run/firewall.nft");
    assert_finds(&one.sandbox, &web, &one);
    assert_finds(&host, &web, &one);
}

#[test]
fn check_reports_damaged_rules_and_repair_restores_them() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let rules = host.run(&format!("nft list table {TABLE}"));
    for damage in [
        "nft flush ruleset".to_owned(),
        format!("nft flush table {TABLE}"),
        format!("nft flush chain {TABLE} responses"),
        format!("nft flush set {TABLE} gateways6"),
        format!("nft flush set {TABLE} containers4"),
    ] {
        host.run(&damage);
        web.check(&host, &one).fails_with(100, &["cnm-gateway-dns"]);
        web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
        assert_eq!(host.run(&format!("nft list table {TABLE}")), rules, "{damage}");
    }

    // Administrators save all rules, and load them again.
    host.write_file("/run/saved.nft", format!("flush ruleset\n{rules}"));
    host.run("nft -f /run/saved.nft");
    web.check(&host, &one).succeeds_silently();
    assert_finds(&host, &web, &one);
}

#[test]
fn the_last_del_deletes_the_table_of_a_killed_resolver() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    web.detach(&host, &one);
    let rules = host.run(&format!("nft list table {TABLE}"));
    assert!(!rules.contains("10.1.1.2 ") && rules.contains("10.1.1.3 "), "{rules}");

    kill_servers(&host);
    web.detach(&host, &two);
    assert!(!host.run("nft list tables").contains(TABLE));
}
