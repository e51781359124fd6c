//! Packets of masqueraded networks that NAT does not change, or that are too large for the path MTU.

use std::net::{IpAddr, Ipv6Addr, TcpListener, TcpStream};

use cnm_tests::{Conf, Host, Namespace, OUTSIDE, Sandbox, eventually};
use nix::sys::socket::{getsockopt, sockopt};

/// For each backend: a host, a machine outside, and a container with both IP versions.
fn sites() -> impl Iterator<Item = (Sandbox, Sandbox, Host)> {
    ["nftables", "iptables"].into_iter().map(|backend| {
        let host = Host::new();
        let outside = host.outside();
        let conf = Conf::bridge("web").subnet(super::V4).subnet("fd00:1::/64").with_nat();
        let (container, _) = host.attach(&conf.with("ipMasq", true).with("ipMasqBackend", backend), "one");
        (container, outside, host)
    })
}

/// Both ends of a connection to an address of the server.
fn connect(client: &Namespace, server: &Namespace, address: &str) -> [TcpStream; 2] {
    let listener = server.enter(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0))).expect("a listener");
    let target = (address.parse::<IpAddr>().expect("an address"), listener.local_addr().expect("a port").port());
    client.assert_reaches(address);
    [client.enter(|| TcpStream::connect(target)).expect("a connection"), listener.accept().expect("a client").0]
}

/// Counts the packets that arrive from the containers' own addresses.
fn count_unchanged(place: &Namespace) {
    place.run("nft add table inet count ; add chain inet count in { type filter hook prerouting priority 0 ; }");
    place.run(&format!("nft add rule inet count in ip saddr {} meta l4proto tcp counter", super::V4));
    place.run("nft add rule inet count in ip6 saddr fd00:1::/64 meta l4proto tcp counter");
}

fn counters_at_zero(place: &Namespace) -> usize {
    place.run("nft list table inet count").matches("packets 0 ").count()
}

/// A FIN is invalid if the host has forgotten its connection.
#[test]
fn invalid_packets_do_not_leave_with_the_containers_address() {
    for (container, outside, host) in sites() {
        count_unchanged(&outside);
        let [[first, _server], [second, _other]] = OUTSIDE.map(|address| connect(&container, &outside, address));
        host.run("conntrack --flush");
        count_unchanged(&host);
        drop([first, second]);

        eventually("both FINs have arrived at the host", || {
            (counters_at_zero(&host) == 0).then_some(()).ok_or(String::new())
        });
        OUTSIDE.iter().for_each(|address| container.assert_reaches(address));
        assert_eq!(counters_at_zero(&outside), 2);
    }
}

#[test]
fn a_server_sends_no_segments_that_are_too_large_for_the_hosts_route() {
    for (container, outside, host) in sites() {
        host.run("ip link set eth0 mtu 1300");
        for (address, is_foreign_bridge) in
            [(OUTSIDE[0], false), (OUTSIDE[1], false), (OUTSIDE[0], true), (OUTSIDE[1], true)]
        {
            if is_foreign_bridge {
                host.run("ip link set br-web group 0");
            }
            let [_client, server] = connect(&container, &outside, address);
            let size = getsockopt(&server, sockopt::TcpMaxSeg).expect("the size of segments");
            assert!((1200..=1260).contains(&size), "{address}: {size}");
        }
    }
}
