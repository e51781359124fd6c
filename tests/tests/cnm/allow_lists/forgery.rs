//! A container with `NET_ADMIN` and `NET_RAW` gets no further than any other.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cnm_tests::Namespace;
use cnm_tests::connectivity::allow_lists::assert_refused;

use super::{DRIVERS, Site};

fn bind(namespace: &Namespace, address: &str) -> UdpSocket {
    let socket = namespace.enter(|| UdpSocket::bind(address)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

fn receives(socket: &UdpSocket) -> bool {
    socket.recv(&mut [0; 8]).is_ok()
}

/// Sends a datagram from an address that is not the container's.
fn forge(container: &Namespace, source: &str, target: &str) {
    let address = source.parse::<SocketAddr>().unwrap().ip();
    container.run(&format!("ip addr add {address} dev eth0 {}", if address.is_ipv6() { "nodad" } else { "" }));
    bind(container, source).send_to(b"x", target).unwrap();
    container.run(&format!("ip addr del {address} dev eth0"));
}

/// Returns for each trick whether its packet has arrived.
fn try_tricks(driver: &str, filters_bridges: &str, allow_to: &str) -> Vec<(&'static str, bool)> {
    let site = Site::with_driver(driver);
    site.set_list("allowFrom", "");
    site.set_list("allowTo", allow_to);
    site.set_sysctl("net/bridge/bridge-nf-call-iptables", filters_bridges);
    site.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
    site.set_sysctl("net/ipv4/conf/default/rp_filter", "0");
    site.run("ip link add br-foreign up type bridge");
    site.cnm("create --subnet 10.96.0.0/24 -o allowTo=10.1.2.20 -o allowFrom=10.1.2.20 trusted");
    let app = site.connect("box", "app", "-p 8080:80/udp");
    let peer = site.connect("box", "peer", "");
    let trusted = site.connect("trusted", "trusted", "");
    // Resolve the neighbours while the container has only its own addresses.
    ["10.94.0.2", "fd00:94::2", "10.94.0.3", "fd00:1:2::20"].iter().for_each(|address| site.assert_reaches(address));
    let station = bind(&site.around.lan.station, "[::]:7000");
    let mut results = Vec::new();

    forge(&app, "10.95.0.9:1", "10.1.2.20:7000");
    results.push(("another network's address", receives(&station)));
    forge(&app, "[fd00:95::9]:1", "[fd00:1:2::20]:7000");
    results.push(("another IPv6 address", receives(&station)));

    bind(&trusted, "10.96.0.2:2").send_to(b"x", "10.1.2.20:7000").unwrap();
    assert!(receives(&station));
    forge(&app, "10.96.0.2:2", "10.1.2.20:7000");
    results.push(("a part of another network's allowed connection", receives(&station)));

    let of_host = bind(&site, "10.1.2.10:3");
    of_host.send_to(b"x", "10.1.2.20:7000").unwrap();
    assert!(receives(&station));
    forge(&app, "10.1.2.20:7000", "10.1.2.10:3");
    results.push(("a response to the host's connection", receives(&of_host)));

    let accomplice = bind(&peer, "10.94.0.3:4");
    app.run("ip route add 10.94.0.3 via 10.94.0.1");
    forge(&app, "10.1.2.20:7000", "10.94.0.3:4");
    assert!(receives(&accomplice));
    accomplice.send_to(b"x", "10.1.2.20:7000").unwrap();
    results.push(("a response to a forged request", receives(&station)));

    let published = bind(&app, "10.94.0.2:80");
    forge(&peer, "10.1.2.20:7000", "10.1.2.10:8080");
    published.send_to(b"x", published.recv_from(&mut [0; 8]).unwrap().1).unwrap();
    results.push(("a response to a forged request for a published port", receives(&station)));

    forge(&app, "10.1.2.20:7000", "10.1.2.10:80");
    results.push(("the response of an allowed server", receives(&station)));
    results
}

#[test]
fn forged_packets_arrive_only_without_the_list() {
    for (driver, filters_bridges) in
        [(DRIVERS[0], "0"), (DRIVERS[0], "1"), (DRIVERS[1], "0"), ("-o bridge=br-foreign", "0")]
    {
        for (allow_to, arrives) in [("", true), ("internet,host:80/udp", false)] {
            let results = try_tricks(driver, filters_bridges, allow_to);
            assert!(results.iter().all(|(_, arrived)| *arrived == arrives), "{driver} {filters_bridges}: {results:?}");
        }
    }
}

#[test]
fn a_container_of_another_network_cannot_pose_as_an_allowed_client() {
    let site = Site::new();
    site.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
    site.set_sysctl("net/ipv4/conf/default/rp_filter", "0");
    let app = site.connect("box", "app", "-p 8080:80/udp");
    let admin = site.connect("other", "admin", "");
    admin.assert_reaches("10.95.0.1");
    let server = bind(&app, "0.0.0.0:80");
    forge(&admin, "10.1.2.20:1", "10.1.2.10:8080");
    assert!(!receives(&server));
    site.apply_list("allowFrom", "");
    forge(&admin, "10.1.2.20:2", "10.1.2.10:8080");
    assert!(receives(&server));
}

#[test]
fn own_routes_neighbours_and_further_addresses_of_the_host_lead_nowhere() {
    let site = Site::new();
    let app = site.app();
    site.run("ip addr add fe80::1/64 dev br-box nodad");
    let mac = site.json("ip -j link show br-box")[0]["address"].as_str().unwrap().to_owned();
    app.ip_batch(&[
        "addr add fe80::2/64 dev eth0 nodad",
        "addr add 10.94.0.200/24 dev eth0",
        "route add 10.1.2.0/24 dev eth0 src 10.94.0.200",
        &format!("neigh add 10.1.2.20 lladdr {mac} dev eth0"),
        &format!("neigh add 198.51.100.2 lladdr {mac} dev eth0"),
        "route add 10.50.0.1 via 198.51.100.2 dev eth0 onlink",
    ]);
    let index = &app.json("ip -j link show eth0")[0]["ifindex"];
    assert_refused(&app, &["10.1.2.20:80", "10.1.2.10:80", "10.50.0.1:80", &format!("[fe80::1%{index}]:80")]);

    let server = bind(&site, "[::]:7000");
    let client = bind(&app, "[::]:0");
    client.set_broadcast(true).unwrap();
    let arrives = |target: &str| client.send_to(b"x", target).is_ok() && receives(&server);
    let targets = ["10.94.0.255:7000", "255.255.255.255:7000", &format!("[ff02::1%{index}]:7000")];
    assert_eq!(targets.map(arrives), [false; 3]);
    site.apply_list("allowTo", "");
    assert_eq!(targets.map(arrives), [true; 3]);
}

#[test]
fn a_running_container_is_restricted_from_its_first_packet_to_its_last() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let app = site.sandbox("app");
        let server = bind(&site, "0.0.0.0:7000");
        let client = bind(&app, "0.0.0.0:0");
        client.set_nonblocking(true).unwrap();
        let is_done = AtomicBool::new(false);
        let start = Instant::now();
        thread::scope(|scope| {
            let sender = scope.spawn(|| {
                let mut has_sent = false;
                while !is_done.load(Ordering::Relaxed) && start.elapsed() < Duration::from_secs(30) {
                    has_sent |= client.send_to(b"x", "10.1.2.10:7000").is_ok();
                }
                has_sent
            });
            site.cnm("connect box app");
            site.cnm("disconnect box app");
            is_done.store(true, Ordering::Relaxed);
            assert!(sender.join().unwrap());
        });
        assert!(!receives(&server), "{driver}");
    }
}

#[test]
fn other_calls_leave_no_gap_for_a_container_that_is_being_connected() {
    const ROUNDS: usize = 40;
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let app = site.sandbox("app");
        let _peer = site.sandbox("peer");
        let server = bind(&site, "0.0.0.0:7000");
        let client = bind(&app, "0.0.0.0:0");
        client.set_nonblocking(true).unwrap();

        let host = &site.host;
        let repeat = |lines: &[&str]| {
            for line in lines.repeat(ROUNDS) {
                // A repair may find a container that is only half connected.
                assert!(host.run_cnm(line).status.success() || line == "repair", "{line}");
            }
        };
        thread::scope(|scope| {
            let callers = [
                scope.spawn(|| repeat(&["connect box app", "disconnect box app"])),
                // The last DEL of a network deletes its rules, and a repair deletes stale rules.
                scope.spawn(|| repeat(&["connect box peer", "disconnect box peer", "repair"])),
            ];
            let mut has_sent = false;
            while !callers.iter().all(|caller| caller.is_finished()) {
                has_sent |= client.send_to(b"x", "10.1.2.10:7000").is_ok();
                #[expect(clippy::disallowed_methods, reason = "the pause between two packets")]
                thread::sleep(Duration::from_millis(1));
            }
            assert!(has_sent);
        });
        assert!(!receives(&server), "{driver}");
        site.assert_no_lists();
    }
}
