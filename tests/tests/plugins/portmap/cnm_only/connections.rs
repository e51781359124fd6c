//! Tracked connections when ports are published and removed.

use std::net::UdpSocket;
use std::time::Duration;

use cnm_tests::{Host, Namespace, UPLINK, eventually};
use serde_json::json;

use crate::portmap::{mapping, network, portmap, wait_for_outside};

/// How long to wait for an answer that must come.
const LIMIT: Duration = Duration::from_secs(30);
/// How long to wait for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(1400);

/// Returns a UDP client that keeps its source port, so that its packets belong to one tracked connection.
fn client(namespace: &Namespace) -> UdpSocket {
    namespace.enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket")
}

/// Sends one packet, and returns whether it is answered within `limit`.
fn is_answered(socket: &UdpSocket, port: u16, limit: Duration) -> bool {
    socket.set_read_timeout(Some(limit)).expect("a timeout");
    socket.send_to(b"?", (UPLINK[0], port)).expect("send");
    socket.recv(&mut [0; 64]).is_ok()
}

/// Returns the tracked connections that match a filter of conntrack(8).
fn tracked(host: &Host, filter: &str) -> Vec<String> {
    let listed = host.try_run(&format!("conntrack -L -f ipv4 {filter}")).text();
    listed.lines().map(str::to_owned).collect()
}

/// A UDP client may send packets before the port is published, or after it was removed. Its tracked connection would go
/// on sending them to the old destination.
#[test]
fn udp_clients_reach_the_container_that_has_the_port_now() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        host.require_program("conntrack");
        let outside = host.outside();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        let (two, second) = host.attach(&web, "two");
        wait_for_outside(&one);
        let (in_one, in_two) = (one.echo(), two.echo());
        let server = outside.echo();
        let conf = |port| {
            portmap(&web, &[mapping(5353, port, "udp"), mapping(server.port(), port, "udp")]).with("backend", backend)
        };
        // Connections are tracked only if there is a NAT rule.
        host.run("nft add table ip track");
        host.run("nft add chain ip track c { type nat hook prerouting priority 0; }");
        // Otherwise the kernel forgets a connection after 30 seconds.
        host.set_sysctl("net/netfilter/nf_conntrack_udp_timeout", "600");
        let client = client(&outside);
        assert!(!is_answered(&client, 5353, SILENCE), "{backend}: the port is not published");
        assert_eq!(tracked(&host, "-p udp --orig-port-dst 5353").len(), 1, "{backend}");
        // A connection to another machine with the same port number.
        assert!(two.query_udp(("198.51.100.2", server.port())).is_some());
        let to_outside =
            |host: &Host| tracked(host, &format!("-p udp --orig-port-dst {} -d 198.51.100.2", server.port()));
        assert_eq!(to_outside(&host).len(), 1, "{backend}");
        host.add_chained(&conf(in_one.port()), &one, &first).succeeds();
        assert!(is_answered(&client, 5353, LIMIT), "{backend}: the old connection was deleted");
        assert_eq!(to_outside(&host).len(), 1, "{backend}: other connections are kept");
        host.del(&conf(in_one.port()), &one).succeeds_silently();
        assert!(!is_answered(&client, 5353, SILENCE), "{backend}: the port is not published any more");
        host.add_chained(&conf(in_two.port()), &two, &second).succeeds();
        assert!(is_answered(&client, 5353, LIMIT), "{backend}: by the new container");
        let connections = tracked(&host, "-p udp --orig-port-dst 5353");
        assert!(connections.iter().all(|line| line.contains("src=10.1.2.3")), "{backend}: {connections:?}");
        assert_eq!(to_outside(&host).len(), 1, "{backend}: other connections are kept");
    }
}

#[test]
fn a_second_add_keeps_connections() {
    let host = Host::new();
    host.require_program("conntrack");
    let outside = host.outside();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    wait_for_outside(&one);
    let echo = one.echo();
    let conf = portmap(&web, &[mapping(5353, echo.port(), "udp")]);
    host.add_chained(&conf, &one, &first).succeeds();
    let client = client(&outside);
    assert!(is_answered(&client, 5353, LIMIT));
    let before = tracked(&host, "-p udp --orig-port-dst 5353 -o id");
    let id = |lines: &[String]| lines.first().and_then(|line| line.split("id=").nth(1)).map(str::to_owned);
    assert!(id(&before).is_some(), "{before:?}");
    host.add_chained(&conf, &one, &first).succeeds();
    assert_eq!(id(&tracked(&host, "-p udp --orig-port-dst 5353 -o id")), id(&before));
}

/// Gives the host so many tracked connections that the plugin leaves their walk to a child process.
fn add_many_connections(host: &Host) {
    host.set_sysctl("net/netfilter/nf_conntrack_udp_timeout", "600");
    let socket = client(host);
    for port in 10_000..30_000 {
        socket.send_to(b"", ("127.0.0.2", port)).expect("send");
    }
    let count = host.read_file("/proc/sys/net/netfilter/nf_conntrack_count").expect("connection tracking");
    assert!(count.trim().parse::<u32>().expect("a number") >= 20_000, "{count}");
}

fn list_walks(host: &Host) -> Vec<String> {
    host.list_directory("/run").into_iter().filter(|name| name.starts_with("cnm-conntrack-")).collect()
}

#[test]
fn on_a_busy_host_no_udp_client_loses_its_port_or_reaches_the_next_holder_of_the_address() {
    const PORT: u16 = 53;
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        host.require_program("conntrack");
        let outside = host.outside();
        let web = network("web", 2);
        let same_address = web.clone().with("args", json!({"cni": {"ips": ["10.1.2.77"]}}));
        // This container keeps the bridge and the firewall rules.
        let (keeper, kept) = host.attach(&web, "keeper");
        host.add_chained(&portmap(&web, &[mapping(8080, 80, "tcp")]).with("backend", backend), &keeper, &kept)
            .succeeds();
        wait_for_outside(&keeper);
        add_many_connections(&host);
        let conf = portmap(&web, &[mapping(5353, PORT, "udp")]).with("backend", backend);
        let client = client(&outside);
        let next = host.sandbox("next");
        let wrong_server = next.enter(|| UdpSocket::bind(("0.0.0.0", PORT))).expect("a socket");
        wrong_server.set_nonblocking(true).expect("a socket");

        for round in 0..5 {
            let (one, attached) = host.attach(&same_address, &format!("one{round}"));
            let _server = one.echo_on(PORT);
            client.send_to(b"?", (UPLINK[0], 5353)).expect("send");
            host.add_chained(&conf, &one, &attached).succeeds();
            eventually("the walk has ended", || if list_walks(&host).is_empty() { Ok(()) } else { Err(String::new()) });
            assert!(is_answered(&client, 5353, LIMIT), "{backend}");

            host.del(&conf, &one).succeeds_silently();
            host.del(&same_address, &one).succeeds_silently();
            host.add(&same_address, &next).succeeds();
            assert!(!is_answered(&client, 5353, Duration::from_millis(200)), "{backend}");
            assert!(wrong_server.recv(&mut [0; 64]).is_err(), "{backend}");
            assert_eq!(tracked(&host, "-p udp --reply-src 10.1.2.77"), [""; 0]);
            host.del(&same_address, &next).succeeds_silently();
        }
    }
}

#[test]
fn the_next_holder_of_an_address_finishes_a_killed_walk() {
    let host = Host::new();
    host.require_program("conntrack");
    let _outside = host.outside();
    host.run(&format!(
        "conntrack -I -p udp -t 600 -s 198.51.100.2 -d {} --sport 4000 --dport 5353 --dst-nat 10.1.2.2:53",
        UPLINK[0]
    ));
    assert_eq!(tracked(&host, "-p udp --reply-src 10.1.2.2").len(), 1);
    host.write_file("/run/cnm-conntrack-10.1.2.2", "");

    let _container = host.attach(&network("web", 2), "next");
    assert_eq!((tracked(&host, "-p udp --reply-src 10.1.2.2"), list_walks(&host)), (vec![], vec![]));
}
