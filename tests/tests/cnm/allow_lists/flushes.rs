//! A network with lists is closed while the firewall's rules are missing.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use cnm_tests::Namespace;
use cnm_tests::connectivity::allow_lists::assert_open;
use serde_json::{Value, json};

use super::{DRIVERS, FILE, Site};

const APP: &str = "10.94.0.2";
const APP6: &str = "[fd00:94::2]";
const SILENCE: Duration = Duration::from_millis(300);

/// Returns a site whose LAN machine has routes to the network, so that it needs no masquerading.
fn routed_site(driver: &str, filters_bridges: &str) -> Site {
    let site = Site::with_driver(driver);
    site.around.lan.station.run("ip route add 10.94.0.0/24 via 10.1.2.10");
    site.around.lan.station.run("ip route add fd00:94::/64 via 2001:db8:7::10");
    for program in ["iptables", "ip6tables"] {
        site.set_sysctl(&format!("net/bridge/bridge-nf-call-{program}"), filters_bridges);
    }
    site
}

/// Whether a datagram arrives. Unlike a connection, it needs no response.
fn delivers(sender: &Namespace, receiver: &Namespace, address: &str) -> bool {
    let server = receiver.enter(|| UdpSocket::bind("[::]:514")).unwrap();
    let client = sender.enter(|| UdpSocket::bind(if address.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" }));
    client.unwrap().send_to(b"x", format!("{address}:514")).unwrap();
    server.set_read_timeout(Some(SILENCE)).unwrap();
    server.recv(&mut [0]).is_ok()
}

fn connects(client: &Namespace, server: &str) -> bool {
    let server: SocketAddr = server.parse().unwrap();
    client.enter(|| TcpStream::connect_timeout(&server, SILENCE)).is_ok()
}

#[test]
fn a_flush_closes_a_bridge_in_both_directions_until_the_repair() {
    for filters_bridges in ["0", "1"] {
        let site = routed_site(DRIVERS[0], filters_bridges);
        let station = &site.around.lan.station;
        let app = site.app();
        let peer = site.connect("box", "peer", "");
        let admin = site.connect("other", "admin", "-p 9090:80");
        site.around.assert_both_lists(&site, [&app, &peer, &admin]);
        let paths: [(&Namespace, &Namespace, &str); 6] = [
            (&app, &site, "10.94.0.1"),
            (&app, &site, "[fd00:94::1]"),
            (&app, station, "10.1.2.20"),
            (&app, station, "[2001:db8:7::20]"),
            (station, &app, APP),
            (station, &app, APP6),
        ];

        site.run("nft flush ruleset");
        for (sender, receiver, address) in paths {
            assert!(!delivers(sender, receiver, address), "{address}");
        }
        assert!(delivers(&peer, &app, APP));
        assert!(delivers(&admin, &site, "10.95.0.1"));

        // Another network's rules do not open it.
        site.cnm("create --subnet 10.96.0.0/24 -o allowTo=none third");
        let _third = site.connect("third", "third", "");
        assert!(!delivers(&app, &site, "10.94.0.1"));
        assert!(!delivers(station, &app, APP));

        site.cnm("repair");
        site.around.assert_both_lists(&site, [&app, &peer, &admin]);

        // The paths are open without the filters.
        site.run("nft flush ruleset");
        site.run("tc qdisc del dev br-box clsact");
        for (sender, receiver, address) in paths {
            assert!((0..10).any(|_| delivers(sender, receiver, address)), "{address}");
        }
    }
}

#[test]
fn no_repair_opens_an_unpublished_port_for_a_moment() {
    let site = routed_site(DRIVERS[0], "0");
    site.apply_list("allowFrom", "");
    let app = site.app();
    let server = app.enter(|| UdpSocket::bind("0.0.0.0:514")).unwrap();
    let client = site.around.lan.station.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    let (stop, stopped) = mpsc::channel::<()>();
    let sender = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            client.send_to(b"x", (APP, 514)).unwrap();
        }
    });
    for _ in 0..3 {
        site.run("nft flush ruleset");
        site.cnm("repair");
    }
    drop(stop);
    sender.join().unwrap();
    server.set_nonblocking(true).unwrap();
    assert!(server.recv(&mut [0]).is_err());
}

#[test]
fn after_a_flush_a_container_of_ptp_gets_no_packet() {
    let site = routed_site(DRIVERS[1], "0");
    let app = site.app();
    site.around.assert_allow_to(&app);

    site.run("nft flush ruleset");
    assert!(!connects(&app, "10.94.0.1:80"));
    assert!(!connects(&app, "10.1.2.20:80"));
    assert!(!delivers(&site.around.lan.station, &app, APP));
    assert!(!delivers(&site.around.lan.station, &app, APP6));

    site.cnm("repair");
    site.around.assert_allow_to(&app);
}

#[test]
fn a_network_whose_lists_are_removed_is_open_with_and_without_a_flush() {
    for driver in DRIVERS {
        for command in ["true", "nft flush ruleset"] {
            let site = Site::with_driver(driver);
            let app = site.app();
            site.run(command);
            site.set_list("allowFrom", "");
            site.apply_list("allowTo", "");
            assert_open(&app, &["10.94.0.1:80", "10.1.2.20:80"]);
            site.assert_no_lists();
        }
    }
}

#[test]
fn the_last_del_after_a_flush_leaves_no_filter() {
    let site = Site::new();
    let app = site.app();
    site.run("nft flush ruleset");
    site.cnm("disconnect box app");
    site.set_list("allowFrom", "");
    site.set_list("allowTo", "");
    site.cnm("connect box app");
    assert_open(&app, &["10.94.0.1:80", "10.1.2.20:80"]);
}

#[test]
fn a_network_without_lists_reaches_the_host_through_a_bridge_with_lists() {
    let site = Site::new();
    site.apply_list("allowTo", "");
    let _app = site.app();
    let ipam = json!({"type": "host-local", "subnet": "10.94.0.0/24", "rangeStart": "10.94.0.200"});
    let bridge = json!({"type": "bridge", "bridge": "br-box", "isGateway": true, "ipam": ipam});
    site.add_network("second", "1.0.0", json!([bridge, {"type": "firewall"}]));
    assert_open(&site.connect("second", "guest", ""), &["10.94.0.1:80"]);
}

#[test]
fn only_a_dhcp_response_passes_without_a_stamp() {
    let site = routed_site(DRIVERS[0], "0");
    let app = site.app();
    site.run("nft flush ruleset");
    let server = app.enter(|| UdpSocket::bind("0.0.0.0:68")).unwrap();
    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    for port in [1067, 67] {
        let client = site.enter(|| UdpSocket::bind(("0.0.0.0", port))).unwrap();
        // The kernel may report the drop.
        let _ = client.send_to(b"x", (APP, 68));
    }
    assert_eq!(server.recv_from(&mut [0]).unwrap().1.port(), 67);
}

#[test]
fn a_repair_restores_deleted_filters_and_stamps() {
    let site = Site::new();
    let app = site.app();
    for (damage, cause) in [
        ("tc qdisc del dev br-box clsact", "br-box lacks a tc filter"),
        ("nft flush map bridge cnm allow_groups", "allow_groups"),
        ("nft flush chain inet cnm allow-stamp", "allow-stamp"),
    ] {
        site.run(damage);
        let report = site.cnm("repair");
        assert!(report.contains(cause), "{report}");
        site.around.assert_allow_to(&app);
    }
    site.run("nft flush ruleset");
    assert!(!delivers(&app, &site, "10.94.0.1"));
}

#[test]
fn the_stamp_changes_no_route_that_depends_on_a_mark() {
    for filters_bridges in ["0", "1"] {
        let site = routed_site(DRIVERS[0], filters_bridges);
        let app = site.app();
        site.run("iptables -t mangle -A PREROUTING -p tcp --dport 5432 -m mark --mark 0 -j MARK --or-mark 7");
        site.run("ip rule add fwmark 7 prohibit");
        assert!(!connects(&app, "10.1.2.20:5432"));
        assert_open(&app, &["198.51.100.2:80"]);
    }
}

#[test]
fn the_first_packet_to_a_neighbours_host_port_arrives_where_bridges_are_filtered() {
    let site = routed_site(DRIVERS[0], "1");
    site.apply_list("allowTo", "host");
    site.apply_list("allowFrom", "");
    let app = site.connect("box", "app", "-p 514:514/udp");
    let peer = site.connect("box", "peer", "");
    for mark in [0, 7] {
        site.run(&format!("iptables -t mangle -A PREROUTING -j MARK --set-mark {mark}"));
        site.run("ip neigh flush dev br-box");
        assert!(delivers(&peer, &app, "10.1.2.10"), "{mark}");
    }
}

#[test]
fn another_programs_port_reaches_the_host_after_a_repair() {
    let site = Site::new();
    site.apply_list("allowTo", "host");
    let _app = site.app();
    let guest = site.sandbox("guest");
    site.run("ip link add guest0 up master br-box type veth peer name eth0 netns guest");
    guest.ip_batch(&["addr add 10.94.0.200/24 dev eth0", "link set eth0 up"]);
    assert!(site.cnm("repair").contains("a port outside of the network"));
    assert_open(&guest, &["10.94.0.1:80"]);
}

#[test]
fn bandwidth_shares_the_qdisc_of_a_container_of_ptp() {
    let site = Site::with_driver(DRIVERS[1]);
    let mut network: Value = serde_json::from_str(&site.read_file(FILE).unwrap()).unwrap();
    let bandwidth = json!({"type": "bandwidth", "egressRate": 8_000_000, "egressBurst": 800_000});
    network["plugins"].as_array_mut().unwrap().push(bandwidth);
    site.write_file(FILE, network.to_string());
    let app = site.app();
    site.around.assert_allow_to(&app);
    site.cnm("check box app");

    let ifb = site.links().into_iter().find(|link| link.name.starts_with("bwp")).unwrap().name;
    site.run(&format!("ip link delete {ifb}"));
    site.cnm("repair");
    site.around.assert_allow_to(&app);

    site.run("nft flush ruleset");
    assert!(!connects(&app, "10.94.0.1:80"));
    site.cnm("disconnect box app");
    assert!(site.links().iter().all(|link| !link.name.starts_with("bwp")));
}
