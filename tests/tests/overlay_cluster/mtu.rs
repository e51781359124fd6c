//! The MTU of containers is the largest with which packets fit into the underlay.

use cnm_tests::cluster::{Cluster, Family, Overlay, Plan};
use cnm_tests::{AddResult, Frame, Sandbox};

/// Returns the size of the headers in front of the inner IP packet: Ethernet 14, VXLAN 8, UDP 8, and IP 20 or 40 bytes.
fn outer_headers(family: Family) -> u64 {
    match family {
        Family::V4 => 50,
        Family::V6 => 70,
    }
}

/// Whether an IP packet of `size` bytes arrives without being fragmented.
fn passes(from: &Sandbox, to: &AddResult, inner: usize, size: u64) -> bool {
    let headers = [28, 48][inner];
    let target = to.addresses()[inner].addr();
    from.try_run(&format!("ping -n -q -c 1 -W 1 -M do -s {} {target}", size - headers)).status.success()
}

#[track_caller]
fn assert_largest_packets_fit(cables: u32, underlay: Family) {
    let cluster = Cluster::build(Plan::hosts(2).mtu(cables));
    let web = Overlay::new("web", 100).subnet("10.1.2.0/24").subnet("fd00:1:2::/64").underlay(underlay);
    let containers = web.attach_everywhere(&cluster);
    let [(one, _), (_, second)] = containers.as_slice() else { panic!("two hosts") };
    let mtu = u64::from(cables) - outer_headers(underlay);
    let host = cluster.host(1);
    let devices = [one.link("eth0"), host.link(&web.device()), host.link(web.bridge())];
    assert_eq!(devices.map(|link| link.mtu), [mtu; 3], "eth0, VXLAN device, bridge");
    for address in second.addresses() {
        one.assert_reaches(address.addr());
    }
    let mut capture = cluster.router().capture();
    for inner in 0..2 {
        assert!(passes(one, second, inner, mtu), "{mtu} bytes of family {inner} over {underlay}");
        assert!(!passes(one, second, inner, mtu + 1), "{} bytes of family {inner} over {underlay}", mtu + 1);
    }
    let frames = capture.frames();
    let longest = frames.iter().filter_map(|frame| frame.vxlan(web.port())).map(|packet| packet.length).max();
    assert_eq!(longest, Some(cables as usize), "the largest packet has the MTU of the cable");
    assert!(!frames.iter().any(Frame::is_fragment), "there are no fragments");
    // A packet that is one byte larger is dropped, even if the container sends it.
    for (container, _) in &containers {
        container.run(&format!("ip link set eth0 mtu {}", mtu + 1));
    }
    for inner in 0..2 {
        assert!(!passes(one, second, inner, mtu + 1), "{} bytes of family {inner} over {underlay}", mtu + 1);
    }
}

#[test]
fn the_largest_packets_fit_over_ipv4() {
    assert_largest_packets_fit(1500, Family::V4);
}

#[test]
fn the_largest_packets_fit_over_ipv6() {
    assert_largest_packets_fit(1500, Family::V6);
}

#[test]
fn the_largest_packets_fit_with_an_underlay_mtu_of_1400() {
    assert_largest_packets_fit(1400, Family::V4);
    assert_largest_packets_fit(1400, Family::V6);
}

#[test]
fn the_largest_packets_fit_with_jumbo_frames() {
    assert_largest_packets_fit(9000, Family::V4);
    assert_largest_packets_fit(9000, Family::V6);
}
