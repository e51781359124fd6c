//! Hosts with a long round-trip time.

use std::net::UdpSocket;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use cnm_tests::cluster::Node;
use cnm_tests::eventually;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use crate::control_plane::names::Hosts;

/// A round-trip time that is longer than the ping timeout for a nearby host.
const ROUND_TRIP: Duration = Duration::from_millis(1300);

/// Answers the pings of a host late, in place of its kernel, until the returned socket is dropped. netem would need a
/// virtual machine.
fn delay_pings(host: &Node) -> Arc<UdpSocket> {
    host.set_sysctl("net/ipv4/icmp_echo_ignore_all", "1");
    host.run("iptables -A OUTPUT -p icmp --icmp-type destination-unreachable -j DROP");
    let raw = host.enter(|| socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp));
    let socket = Arc::new(UdpSocket::from(raw.expect("a raw socket")));
    socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");

    let weak = Arc::downgrade(&socket);
    thread::spawn(move || {
        let mut packet = [0; 1600];
        while let Some(socket) = weak.upgrade() {
            let Ok((length, sender)) = socket.recv_from(&mut packet) else { continue };
            let Some(reply) = echo_reply(&packet[20..length]) else { continue };
            let weak = weak.clone();
            thread::spawn(move || {
                #[expect(clippy::disallowed_methods, reason = "the delay is the purpose")]
                thread::sleep(ROUND_TRIP);
                weak.upgrade().map(|socket| socket.send_to(&reply, sender))
            });
        }
    });
    socket
}

/// Returns the reply to an ICMP message, if it is an echo request.
fn echo_reply(request: &[u8]) -> Option<Vec<u8>> {
    let &[8, 0, high, low, ref rest @ ..] = request else { return None };
    // The type is lower by 8, so the checksum is higher.
    let (sum, carry) = u16::from_be_bytes([high, low]).overflowing_add(8 << 8);
    Some([&[0, 0][..], &(sum + u16::from(carry)).to_be_bytes(), rest].concat())
}

#[test]
fn a_distant_host_is_last_in_dns_responses_and_gets_more_time_to_answer() {
    let mut hosts = Hosts::new();
    let _delay = delay_pings(hosts.fabric.host(2));
    let client = hosts.attach(1, "client", "client");
    let (far, near) = (hosts.attach(2, "far", "db"), hosts.attach(3, "near", "db"));
    let server = hosts.fabric.gateway(1);
    eventually("the near container is always first", || {
        let mut responses = (0..30).map(|_| client.sandbox.resolve_in_order(server, "db"));
        let other = responses.find(|response| *response != Ok(vec![near.ip, far.ip]));
        other.map_or(Ok(()), |response| Err(format!("{response:?}")))
    });
    hosts.fabric.plane.wait_for_no_problems(hosts.fabric.host(1));

    // A ping each 20 ms for 6 seconds: three times as long as it takes to forget a dead host.
    let pings = client.sandbox.start_pings(far.ip, 300, 20);
    hosts.fabric.plane.kill(hosts.fabric.cluster.host(2));
    pings.assert_none_lost();
}
