//! Tracked connections when ports are published and removed.

use std::net::UdpSocket;
use std::time::Duration;

use cnm_tests::{Host, Namespace, UPLINK};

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
