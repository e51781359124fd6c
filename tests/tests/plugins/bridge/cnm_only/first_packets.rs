//! No packet is lost right after ADD, although the kernel finishes links and IPv6 addresses in the background.

use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use cnm_tests::{Conf, Host, Namespace};

use crate::bridge::dual_stack_network;

const PORT: u16 = 7000;

/// Returns a socket for IPv4 and IPv6.
fn listen(place: &Namespace) -> UdpSocket {
    let socket = place.enter(|| UdpSocket::bind(("::", PORT))).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(8))).expect("a timeout");
    socket
}

/// Attaches the first container of a new network, and at once sends one datagram on each way.
fn attach_and_send(host: &Host, on_host: &UdpSocket, number: usize) {
    let name = format!("n{number}");
    let sandbox = host.sandbox(&name);
    sandbox.run("ip link set lo up");
    let in_sandbox = listen(&sandbox);
    let conf = Conf::bridge(&name).subnet(&format!("10.2.{number}.0/24")).subnet(&format!("fd00:2:{number}::/64"));
    host.add(&conf.with("isGateway", true), &sandbox).succeeds();

    for prefix in [format!("10.2.{number}."), format!("fd00:2:{number}::")] {
        let gateway = format!("{prefix}1");
        let container = format!("{prefix}2");
        // The container begins, so that the host knows its MAC address and sends without asking for it.
        for (sender, address) in [(&in_sandbox, &gateway), (on_host, &container), (&in_sandbox, &container)] {
            sender.send_to(b"hello", (address.as_str(), PORT)).expect("a route");
        }
    }
    assert_receives(on_host, 2, "the host");
    assert_receives(&in_sandbox, 4, "the container");
}

fn assert_receives(socket: &UdpSocket, count: usize, receiver: &str) {
    for received in 0..count {
        socket.recv(&mut [0; 8]).unwrap_or_else(|error| panic!("{receiver} got {received} of {count}: {error}"));
    }
}

#[test]
fn the_first_datagrams_of_a_network_arrive_on_a_busy_host() {
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let host = Host::new();
                let on_host = listen(&host);
                (1..=12).for_each(|number| attach_and_send(&host, &on_host, number));
            });
        }
    });
}

#[test]
fn add_waits_for_duplicate_address_detection() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network().with("isGateway", true).with("enabledad", true), "one");
    one.enter(|| UdpSocket::bind(("fd00:1:2::2", PORT))).expect("the container's address is not tentative");
    host.enter(|| UdpSocket::bind(("fd00:1:2::1", PORT))).expect("the gateway's address is not tentative");
}

#[test]
fn add_accepts_a_gateway_address_that_another_host_has_too() {
    let host = Host::new();
    let other = host.sandbox("other");
    host.ip_batch(&[
        "link add br-web up type bridge",
        "link add cable up master br-web type veth peer eth0 netns other",
    ]);
    other.ip_batch(&["link set eth0 up", "address add fd00:1:2::1/64 dev eth0 nodad"]);
    let _one = host.attach(&dual_stack_network().with("isGateway", true).with("enabledad", true), "one");
    assert!(host.run("ip -6 address show dev br-web dadfailed").contains("fd00:1:2::1"));
}

#[test]
fn add_fails_if_the_detection_finds_a_duplicate() {
    let host = Host::new();
    let conf = dual_stack_network().with("enabledad", true);
    let (one, _) = host.attach(&conf, "one");
    one.run("ip address add fd00:1:2::3/64 dev eth0 nodad");
    host.assert_add_fails(&conf, 999, &["another machine", "fd00:1:2::3", "ranges"]);
}

#[test]
fn add_does_not_wait_for_the_address_of_a_bridge_with_the_spanning_tree_protocol() {
    let host = Host::new();
    host.ip_batch(&["link add br-web up type bridge stp_state 1", "address add fd00:1:2::1/64 dev br-web"]);
    let one = host.sandbox("one");

    let add = host.call("ADD", &dual_stack_network().with("isGateway", true), &one);
    add.with_wrapper("strace -o /run/waits -e trace=poll,ppoll").run().succeeds();

    assert!(host.run("ip -6 address show dev br-web tentative").contains("fd00:1:2::1"));
    let waits = host.read_file("/run/waits").expect("the output of strace");
    assert!(!waits.contains("Timeout"), "{waits}");
}
