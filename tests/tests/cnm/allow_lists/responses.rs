//! The routes for a published port's responses, in a container whose other network would take them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_tests::connectivity::allow_lists::assert_open;
use cnm_tests::{Namespace, Plugins, Sandbox, eventually};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::{Mark, TcpMaxSeg};

use super::Site;

const PORT: &str = "10.1.2.10:8080";
/// The length of a message that needs many packets.
const LARGE: usize = 20_000;
const PUBLISH: &str = "-p 8080:80 -p 8080:80/udp";
const MACVLAN: &str = "-d macvlan -o parent=eth0 --subnet 10.1.2.0/24 --gateway 10.1.2.1 --ip-range 10.1.2.128/25";

/// The kinds of networks beside the port's network, and whether they are connected first, and so are the gateway.
const NEIGHBOURS: [(&str, bool); 4] = [
    (MACVLAN, false),
    (MACVLAN, true),
    ("--subnet 10.96.0.0/24", true),
    ("--subnet 10.96.0.0/24 --route 10.1.0.0/16,10.96.0.1 --route 10.64.0.0/10,10.96.0.1", false),
];

#[track_caller]
fn assert_answers(client: &Namespace, server: &str, case: &str) {
    assert!(client.query_tcp(server).is_some(), "{case}: TCP from {} to {server}", client.label());
    assert!(client.query_udp(server).is_some(), "{case}: UDP from {} to {server}", client.label());
}

/// Connects `app` with the address 10.95.0.9. `cnm` runs a command line.
fn connect_app(site: &Site, (neighbour, is_first): (&str, bool), cnm: impl Fn(&str)) -> Sandbox {
    site.cnm(&format!("create {neighbour} neighbour"));
    let app = site.sandbox("app");
    let mut lines = [format!("connect other app --ip 10.95.0.9 {PUBLISH}"), "connect neighbour app".to_owned()];
    if is_first {
        lines.reverse();
    }
    lines.iter().for_each(|line| cnm(line));
    app
}

/// Returns a client with the address 10.SUBNET.0.2, whose tunnel ends in `gateway`. A veth pair stands for the tunnel.
fn add_vpn_client(site: &Site, gateway: &Sandbox, subnet: u8) -> Sandbox {
    let client = site.sandbox(&format!("client{subnet}"));
    gateway.set_sysctl("net/ipv4/ip_forward", "1");
    gateway.ip_batch(&[
        format!("link add wg{subnet} up type veth peer name wg0 netns {}", client.name()),
        format!("address add 10.{subnet}.0.1/24 dev wg{subnet}"),
    ]);
    client.ip_batch(&[
        "link set wg0 up".to_owned(),
        format!("address add 10.{subnet}.0.2/24 dev wg0"),
        format!("route add default via 10.{subnet}.0.1"),
    ]);
    client
}

/// Returns the clients that `app` reaches by its own routes: through another container, through its own tunnel, and by
/// a routing table of its own.
fn add_vpn_clients(site: &Site, app: &Sandbox) -> Vec<Sandbox> {
    let vpn = site.connect("other", "vpn", "--ip 10.95.0.5");
    let clients =
        vec![add_vpn_client(site, &vpn, 8), add_vpn_client(site, app, 9), add_vpn_client(site, &vpn, 10), vpn];
    app.ip_batch(&[
        "route add 10.8.0.0/24 via 10.95.0.5",
        "route add 10.10.0.0/24 via 10.95.0.5 table 52",
        "rule add priority 5270 lookup 52",
    ]);
    clients
}

fn assert_all_clients_get_answers(site: &Site, vpn_clients: &[Sandbox], case: &str) {
    for client in vpn_clients {
        assert_answers(client, "10.95.0.9:80", case);
    }
    assert_answers(&site.around.lan.station, PORT, case);
    site.around.lan.router.run("ip route replace 203.0.113.10 via 10.1.2.10 src 198.51.100.2");
    assert_answers(&site.around.lan.router, "203.0.113.10:8080", case);
    site.cnm("check other app");
}

#[test]
fn the_containers_own_routes_stay_in_force() {
    for neighbour in NEIGHBOURS {
        let site = Site::new();
        let app = connect_app(&site, neighbour, |line| drop(site.cnm(line)));
        let _server = app.echo_on(80);
        assert_all_clients_get_answers(&site, &add_vpn_clients(&site, &app), &format!("{neighbour:?}"));

        site.cnm("disconnect neighbour app");
        let state = app.run("ip rule") + &app.run("ip route show table all");
        assert!(!state.contains("lookup 101") && !state.contains("table 101"), "{state}");
    }
}

#[test]
fn a_default_route_through_a_vpn_container_stays_in_force() {
    for neighbour in NEIGHBOURS {
        let site = Site::new();
        let app = connect_app(&site, neighbour, |line| drop(site.cnm(line)));
        let vpn = site.connect("other", "vpn", "--ip 10.95.0.5");
        let client = add_vpn_client(&site, &vpn, 8);
        let _servers = [app.echo_on(80), client.echo_on(80)];
        app.set_sysctl("net/ipv4/conf/all/rp_filter", "1");

        app.run("ip route replace default via 10.95.0.5");

        assert_eq!(app.query_tcp("10.8.0.2:80"), Some([10, 95, 0, 9].into()));
        assert_answers(&client, "10.95.0.9:80", &format!("{neighbour:?}"));
        // A UDP response that has the right source already is not routed again, as in a container with one network.
        assert_open(&site.around.lan.station, &[PORT]);
    }
}

#[test]
fn no_route_of_the_container_takes_a_response_to_a_client_of_the_host() {
    let openvpn = ["route add 0.0.0.0/1 via 10.9.0.2", "route add 128.0.0.0/1 via 10.9.0.2"];
    let wg_quick = ["route add default dev wg9 table 51820", "rule add priority 32765 not fwmark 51820 lookup 51820"];
    let split_tunnel = ["route add 10.1.2.0/25 via 10.9.0.2", "route add 198.51.100.0/24 via 10.9.0.2"];
    for (neighbour, routes) in [(NEIGHBOURS[0], openvpn), (NEIGHBOURS[1], wg_quick), (NEIGHBOURS[2], split_tunnel)] {
        let site = Site::new();
        let app = connect_app(&site, neighbour, |line| drop(site.cnm(line)));
        let _server = app.echo_on(80);
        let client = add_vpn_client(&site, &app, 9);
        app.ip_batch(&routes);
        assert_all_clients_get_answers(&site, &[client], routes[0]);
    }
}

#[test]
fn a_client_may_change_between_the_vpn_and_the_host() {
    let site = Site::new();
    let app = connect_app(&site, (MACVLAN, false), |line| drop(site.cnm(line)));
    let _server = app.echo_on(80);
    let client = add_vpn_client(&site, &app, 9);
    site.around.lan.router.run("ip address add 10.9.0.2 dev lo");
    site.around.lan.router.run("ip route add 10.1.2.10 dev eth0 src 10.9.0.2");
    site.run("ip route add 10.9.0.2 via 10.1.2.1");
    for _ in 0..2 {
        assert_answers(&client, "10.95.0.9:80", "the VPN");
        assert_answers(&site.around.lan.router, PORT, "the host");
    }
}

/// Whether `client` gets a large response from `server`. The container `app` sends it.
fn gets_large_response(app: &Sandbox, client: &Namespace, server: &str) -> bool {
    let listener = app.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap();
    let connection = client.enter(|| TcpStream::connect(server)).unwrap();
    listener.accept().unwrap().0.write_all(&[0; LARGE]).unwrap();
    receives_large_message(connection)
}

fn receives_large_message(mut connection: TcpStream) -> bool {
    connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    connection.read_exact(&mut [0; LARGE]).is_ok()
}

#[test]
fn fragmented_requests_pass_a_strict_reverse_path_check() {
    let site = Site::new();
    site.cnm("create --subnet 10.96.0.0/24 neighbour");
    let app = site.sandbox("app");
    app.set_sysctl("net/ipv4/conf/all/rp_filter", "1");
    site.cnm("connect neighbour app");
    site.cnm(&format!("connect other app {PUBLISH}"));

    let server = app.enter(|| UdpSocket::bind("0.0.0.0:80")).unwrap();
    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let client = site.around.lan.station.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    client.send_to(&[0; 4000], PORT).unwrap();
    assert_eq!(server.recv(&mut [0; 4000]).unwrap(), 4000);
    assert_eq!(app.sysctl("net/ipv4/conf/eth1/rp_filter"), "2");
}

#[test]
fn large_responses_pass_a_hop_with_a_smaller_mtu() {
    for neighbour in NEIGHBOURS {
        let site = Site::new();
        let app = connect_app(&site, neighbour, |line| drop(site.cnm(line)));
        let router = &site.around.lan.router;
        let vpn = site.connect("other", "vpn", "--ip 10.95.0.5");
        let [far_client, vpn_client] = [(router, 7), (&vpn, 8)].map(|(hop, subnet)| {
            let client = add_vpn_client(&site, hop, subnet);
            hop.run(&format!("ip route replace 10.{subnet}.0.0/24 dev wg{subnet} mtu lock 1300"));
            client
        });
        app.run("ip route add 10.8.0.0/24 via 10.95.0.5");

        assert!(gets_large_response(&app, &far_client, PORT), "{neighbour:?}");
        assert!(gets_large_response(&app, &vpn_client, "10.95.0.9:80"), "{neighbour:?}");
    }
}

#[test]
fn large_requests_and_responses_pass_after_the_container_has_lowered_its_mtu() {
    let site = Site::new();
    let app = site.connect("other", "app", "");
    site.cnm("create front");
    site.cnm("connect front app -p 8080:80");
    let client = &site.around.lan.station;
    // An interface takes packets of any size that are still to be segmented.
    client.run("ip link set eth0 gso_max_segs 1");
    let assert_both_pass = || {
        assert!(gets_large_response(&app, client, PORT));
        let listener = app.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap();
        let mut connection = client.enter(|| TcpStream::connect(PORT)).unwrap();
        connection.write_all(&[0; LARGE]).unwrap();
        assert!(receives_large_message(listener.accept().unwrap().0));
    };

    app.run("ip link set eth1 mtu 1280");
    assert_both_pass();
    app.run("ip link set eth1 mtu 1000");
    site.cnm("repair");
    assert_both_pass();
}

/// Returns the largest segments that the server and the client of a new connection send.
fn read_segment_sizes(app: &Sandbox, client: &Namespace) -> [u32; 2] {
    let listener = app.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap();
    let connection = client.enter(|| TcpStream::connect(PORT)).unwrap();
    // The kernel subtracts 12 bytes for TCP timestamps.
    [listener.accept().unwrap().0, connection].map(|socket| getsockopt(&socket, TcpMaxSeg).unwrap() + 12)
}

/// Connects `app` to a network with jumbo frames, where it publishes its port, and then to a macvlan.
fn connect_with_jumbo_frames(site: &Site, cnm: impl Fn(&str)) -> Sandbox {
    site.run("ip link set eth0 mtu 9000");
    site.around.lan.station.run("ip link set eth0 mtu 9000");
    cnm("create -o mtu=9000 front");
    cnm(&format!("create {MACVLAN} lan"));
    let app = site.sandbox("app");
    cnm(&format!("connect front app {PUBLISH}"));
    cnm("connect lan app");
    app
}

fn assert_segments_follow_the_interface(site: &Site, app: &Sandbox) {
    for mtu in [9000, 1400, 1000, 9000] {
        app.run(&format!("ip link set eth0 mtu {mtu}"));
        assert_eq!(read_segment_sizes(app, &site.around.lan.station), [mtu - 40; 2]);
    }
}

#[test]
fn tcp_segments_follow_the_mtu_of_the_interface_without_a_repair() {
    let site = Site::new();
    let app = connect_with_jumbo_frames(&site, |line| drop(site.cnm(line)));
    assert_segments_follow_the_interface(&site, &app);

    site.cnm("disconnect lan app");
    assert_eq!(app.run("cat /proc/sys/net/ipv4/tcp_fwmark_accept").trim(), "0");
}

#[test]
fn udp_responses_fit_a_lowered_mtu_and_pass_a_hop_with_a_smaller_one() {
    let site = Site::new();
    let app = connect_app(&site, NEIGHBOURS[0], |line| drop(site.cnm(line)));
    let router = &site.around.lan.router;
    let far_client = add_vpn_client(&site, router, 7);
    let server = app.enter(|| UdpSocket::bind("10.95.0.9:80")).unwrap();
    let assert_response_arrives = |client: &Namespace| {
        let socket = client.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        socket.send_to(b"?", PORT).unwrap();
        server.send_to(&[0; 1450], server.recv_from(&mut [0]).unwrap().1).unwrap();
        assert_eq!(socket.recv(&mut [0; 2000]).unwrap(), 1450);
    };

    router.run("ip route replace 10.7.0.0/24 dev wg7 mtu lock 1300");
    assert_response_arrives(&far_client);

    app.run("ip link set eth0 mtu 1400");
    // With br_netfilter, the host would send the fragments on as one packet.
    let _ = site.try_run("sysctl net.bridge.bridge-nf-call-iptables=0");
    router.run("nft add table inet path ; add chain inet path small { type filter hook forward priority 0 ; }");
    router.run("nft add rule inet path small meta length > 1400 drop");
    assert_response_arrives(&far_client);
}

#[test]
fn large_responses_pass_a_hop_with_a_smaller_mtu_despite_a_strict_reverse_path_filter() {
    let site = Site::new();
    let app = connect_app(&site, NEIGHBOURS[1], |line| drop(site.cnm(line)));
    app.set_sysctl("net/ipv4/conf/all/rp_filter", "1");
    let router = &site.around.lan.router;
    let client = add_vpn_client(&site, router, 7);
    router.run("ip route replace 10.7.0.0/24 dev wg7 mtu lock 1300");
    assert!(gets_large_response(&app, &client, PORT));
}

/// A transparent proxy needs that.
#[test]
fn the_sockets_of_other_ports_inherit_no_mark() {
    let site = Site::new();
    let app = connect_app(&site, NEIGHBOURS[0], |line| drop(site.cnm(line)));
    app.run("nft add table inet own ; add chain inet own early { type filter hook prerouting priority 0 ; }");
    app.run("nft add rule inet own early meta mark set 1");
    let listener = app.enter(|| TcpListener::bind("0.0.0.0:81")).unwrap();
    let _connection = site.enter(|| TcpStream::connect("10.95.0.9:81")).unwrap();
    assert_eq!(getsockopt(&listener.accept().unwrap().0, Mark).unwrap(), 0);
}

#[test]
fn the_port_answers_with_outdated_routes_and_a_repair_restores_them() {
    let site = Site::new();
    site.cnm(&format!("create {MACVLAN} lan"));
    site.cnm("create -o bridge=br-front front");
    let app = site.connect("front", "app", "-p 8080:80");
    site.cnm("connect lan app");
    let _server = app.echo_on(80);
    for damage in [
        "ip netns exec app nft delete table inet cnm-clients",
        "ip -n app rule delete fwmark 0x2000000",
        "ip link set br-front address 02:00:00:00:00:07",
        "ip -n app link set eth0 mtu 1300",
    ] {
        site.run(damage);
        app.run("ip neighbour flush all");
        assert_open(&site.around.lan.station, &[PORT]);
        site.cnm("check front app");
        assert!(site.cnm("status").contains("are outdated"), "{damage}");
        site.cnm("repair");
        assert!(!site.cnm("status").contains("are outdated"), "{damage}");
    }
}

#[test]
fn check_finds_damaged_routes_and_a_repair_restores_them() {
    let site = Site::new();
    let app = site.connect("other", "app", "");
    site.cnm("connect box app -p 8080:80/udp");
    let _server = app.echo_on(80);
    let rules = app.run("ip rule");
    let rule = rules.lines().find(|line| line.contains("sport 80")).unwrap();
    let table = rule.split_whitespace().skip_while(|word| *word != "lookup").nth(1).unwrap();
    for damage in [
        &format!("ip rule delete from 10.94.0.2 lookup {table}"),
        &format!("ip route delete default table {table}"),
        "nft flush chain inet cnm-responses responses",
        "nft delete table inet cnm-responses",
    ] {
        app.run(damage);
        site.assert_refuses("check box app", "can leave by another network");
        site.cnm("repair");
        site.cnm("check box app");
        assert_eq!(app.run("ip rule").lines().count(), rules.lines().count(), "{damage}");
        assert!(site.around.lan.station.query_udp(PORT).is_some(), "{damage}");
    }
}

#[test]
fn the_routes_of_two_networks_pass_the_check_of_each_network() {
    let site = Site::new();
    let _app = connect_app(&site, (MACVLAN, true), |line| _ = site.cnm(line));
    site.cnm("connect box app -p 8081:81/udp");
    for network in ["neighbour", "other", "box"] {
        site.cnm(&format!("check {network} app"));
    }
    site.cnm("status");
}

#[test]
fn a_container_with_a_user_namespace_gets_what_its_kernel_allows() {
    let site = Site::new();
    let container = site.start("unshare", &["--user", "--map-root-user", "--net", "sleep", "600"]);
    let netns = format!("/proc/{}/ns/net", container.pid());
    eventually("the namespace exists", || match site.run(&format!("cat /proc/{}/comm", container.pid())) {
        name if name.trim() == "sleep" => Ok(()),
        name => Err(name),
    });
    site.cnm(&format!("connect other {netns}"));
    site.cnm(&format!("connect box {netns} {PUBLISH}"));
    site.cnm(&format!("check box {netns}"));
    site.cnm("network update box -o allowTo=none");
    assert!(site.cnm("repair").contains("intact"));
}

mod released {
    use super::*;

    #[test]
    fn tcp_segments_follow_the_mtu_of_the_interface_after_the_upgrade_from_0_9_0() {
        let released = Plugins::last_release();
        let site = Site::new();
        let app = connect_with_jumbo_frames(&site, |line| drop(site.run_released_cnm(&released, line)));
        assert_eq!(read_segment_sizes(&app, &site.around.lan.station)[1], 1240);
        site.cnm("check front app");

        site.cnm("upgrade");
        assert_segments_follow_the_interface(&site, &app);
    }

    #[test]
    fn a_container_with_a_rule_for_its_address_is_intact_after_the_upgrade() {
        let released = Plugins::last_release();
        let site = Site::new();
        let app = site.connect("other", "app", "");
        site.run_released_cnm(&released, "connect box app -p 8080:80");
        app.run("ip route add default via 10.94.0.1 table 200");
        app.run("ip rule add from 10.94.0.2 lookup 200");
        let _server = app.echo_on(80);

        site.cnm("upgrade");
        assert!(!site.cnm("status").contains("are outdated"));
        assert_open(&site.around.lan.station, &[PORT]);
    }

    #[test]
    fn the_containers_own_routes_are_in_force_after_the_upgrade() {
        let released = Plugins::last_release();
        for neighbour in NEIGHBOURS {
            let site = Site::new();
            let old_cnm = |line: &str| drop(site.run_released_cnm(&released, line));
            let app = connect_app(&site, neighbour, old_cnm);
            let _server = app.echo_on(80);
            let vpn_clients = add_vpn_clients(&site, &app);
            site.cnm("check other app");

            site.cnm("upgrade");
            assert_all_clients_get_answers(&site, &vpn_clients, &format!("{neighbour:?}"));
        }
    }
}
