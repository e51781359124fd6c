//! VXLAN packets from machines that do not belong to the overlay.

use cnm_tests::{Conf, Host, Namespace, Sandbox};
use serde_json::json;

/// The tunnel addresses of the host and its only peer, and the address of another machine in the LAN.
const HOST: &str = "192.0.2.1";
const PEER: &str = "192.0.2.2";
const OTHER: &str = "192.0.2.3";
/// The overlay address that an attacker uses.
const ATTACKER: &str = "10.1.2.99";

/// Creates a host on a LAN with two machines.
fn host_on_lan() -> (Host, Sandbox, Sandbox) {
    let host = Host::new();
    let (peer, other) = (host.sandbox("peer"), host.sandbox("other"));
    host.ip_batch(&[
        "link add up0 type bridge",
        "link add port1 type veth peer name eth0 netns peer",
        "link add port2 type veth peer name eth0 netns other",
        "link set port1 master up0 up",
        "link set port2 master up0 up",
        "link set up0 up",
        &format!("address add {HOST}/24 dev up0"),
    ]);
    for (machine, address) in [(&peer, PEER), (&other, OTHER)] {
        machine.ip_batch(&["link set eth0 up", &format!("address add {address}/24 dev eth0")]);
    }
    (host, peer, other)
}

/// Returns an overlay network with one peer.
fn overlay() -> Conf {
    let conf = Conf::new("vxlan-overlay", "blue").version("1.1.0").with("vni", 42).with("underlay", "up0");
    conf.with("peers", json!([PEER])).host_range("10.1.2.0/24")
}

/// Creates a VXLAN device in a namespace that sends to the host.
fn join_overlay(attacker: &Namespace) {
    let link = format!("link add vx type vxlan id 42 remote {HOST} dstport 4789 dev eth0");
    attacker.ip_batch(&[&link, "link set vx up", &format!("address add {ATTACKER}/24 dev vx")]);
}

#[test]
fn only_peers_can_send_into_an_overlay() {
    let (host, peer, other) = host_on_lan();
    let (_inside, result) = host.attach(&overlay(), "inside");
    let address = result.ip().to_string();
    join_overlay(&peer);
    peer.assert_reaches(&address);
    join_overlay(&other);
    other.assert_cannot_reach(&address);
    let (neighbour, _) = host.attach(&Conf::bridge("web").subnet("10.1.3.0/24").with_nat(), "neighbour");
    join_overlay(&neighbour);
    neighbour.assert_cannot_reach(&address);
    peer.assert_reaches(&address);
}

#[test]
fn containers_cannot_send_into_an_overlay_with_the_address_of_a_peer() {
    let (host, _peer, _stranger) = host_on_lan();
    let (_inside, _) = host.attach(&overlay(), "inside");
    let (neighbour, _) = host.attach(&Conf::bridge("web").subnet("10.1.3.0/24").with_nat(), "neighbour");
    neighbour.ip_batch(&[
        &format!("address add {PEER}/32 dev eth0"),
        &format!("link add vx type vxlan id 42 local {PEER} remote {HOST} dstport 4789 dev eth0"),
        "link set vx up",
        &format!("address add {ATTACKER}/24 dev vx"),
    ]);
    // Answers would go to the real peer, so count the packets that arrive.
    neighbour.assert_cannot_reach("10.1.2.2");
    let received = &host.json("ip -s -j link show vx42")[0]["stats64"]["rx"]["packets"];
    assert_eq!(*received, 0, "packets that arrived in the overlay");
}

/// With masquerading, the packets would seem to come from the host, which the peer accepts.
#[test]
fn containers_cannot_send_into_an_overlay_on_another_host() {
    let (host, peer, _stranger) = host_on_lan();
    let (neighbour, _) = host.attach(&Conf::bridge("web").subnet("10.1.3.0/24").with_nat(), "neighbour");
    neighbour.ip_batch(&[
        "route replace default via 10.1.3.1",
        &format!("link add vx type vxlan id 42 remote {PEER} dstport 4789 dev eth0"),
        "link set vx up",
        "address add 10.1.2.98/24 dev vx",
    ]);
    join_overlay(&peer);
    // Count only the neighbour's frames: the overlay's own members send IPv6 multicast to the peer at any time.
    let sender = neighbour.link("vx").mac;
    let mut capture = peer.capture();
    let mut received = || {
        neighbour.assert_cannot_reach("10.1.2.2");
        capture.frames().iter().filter(|frame| frame.source_mac() == sender).count()
    };
    assert_ne!(received(), 0, "without the overlay on this host, the peer would not accept its address");
    let (_inside, _) = host.attach(&overlay(), "inside");
    let before = received();
    assert_eq!(received(), before, "packets that arrived in the overlay");
}

#[test]
fn an_internal_network_cannot_reach_the_outside_through_an_overlay() {
    let (host, _peer, _stranger) = host_on_lan();
    let (_inside, result) = host.attach(&overlay(), "inside");
    let internal = Conf::bridge("closed").subnet("10.1.3.0/24").with_nat().with("internal", true);
    let (prisoner, _) = host.attach(&internal, "prisoner");
    prisoner.run("ip route replace default via 10.1.3.1");
    join_overlay(&prisoner);
    prisoner.assert_cannot_reach(result.ip());
}

#[test]
fn other_vxlan_networks_on_the_same_port_still_work() {
    let (host, _peer, other) = host_on_lan();
    let (_inside, _) = host.attach(&overlay(), "inside");
    host.ip_batch(&[
        &format!("link add other type vxlan id 7 remote {OTHER} local {HOST} dstport 4789 dev up0"),
        "link set other up",
        "address add 10.7.0.1/24 dev other",
    ]);
    other.ip_batch(&[
        &format!("link add other type vxlan id 7 remote {HOST} dstport 4789 dev eth0"),
        "link set other up",
        "address add 10.7.0.2/24 dev other",
    ]);
    other.assert_reaches("10.7.0.1");
}

#[test]
fn changed_peers_are_allowed_and_refused_with_the_next_add() {
    let (host, _peer, other) = host_on_lan();
    let (_inside, result) = host.attach(&overlay(), "inside");
    let address = result.ip().to_string();
    join_overlay(&other);
    other.assert_cannot_reach(&address);
    let both = overlay().with("peers", json!([PEER, OTHER]));
    let (two, _) = host.attach(&both, "two");
    other.assert_reaches(&address);
    host.del(&both, &two).succeeds_silently();
    let (_three, _) = host.attach(&overlay(), "three");
    other.assert_cannot_reach(&address);
}
