//! Overlays of one host are separated, even if they have the same subnet.

use super::{Site, V4, minimal_overlay};

#[test]
fn packets_are_not_forwarded_between_overlays() {
    let site = Site::new();
    let blue = minimal_overlay("blue", 42).subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with_nat();
    let red = minimal_overlay("red", 43).subnet("10.1.3.0/24").subnet("fd00:1:3::/64").with_nat();
    let (one, in_blue) = site.attach(&blue, "one");
    let (two, in_red) = site.attach(&red, "two");
    let (three, _) = site.attach(&blue, "three");
    for family in 0..2 {
        one.assert_cannot_reach(in_red.addresses()[family].addr());
        two.assert_cannot_reach(in_blue.addresses()[family].addr());
        three.assert_reaches(in_blue.addresses()[family].addr());
        one.assert_reaches(["192.0.2.2", "2001:db8::2"][family]);
    }
}

/// Only the overlay `blue` has a gateway. The host must not answer ARP requests for it in `red`, nor forward packets
/// from there.
#[test]
fn two_overlays_can_have_the_same_subnet() {
    let site = Site::new();
    let blue = minimal_overlay("blue", 42).subnet(V4).with_nat();
    let red = minimal_overlay("red", 43).subnet(V4);
    let (one, in_blue) = site.attach(&blue, "one");
    let (_three, third) = site.attach(&blue, "three");
    let (two, in_red) = site.attach(&red, "two");
    let (four, fourth) = site.attach(&red, "four");
    assert_eq!((in_blue.ip(), third.ip()), (in_red.ip(), fourth.ip()), "the same addresses in both");
    // Containers reach the other containers of their own overlay.
    one.assert_reaches(third.ip());
    four.assert_reaches(in_red.ip());
    assert_eq!(one.neighbour(&third.ip().to_string()), third.mac("eth0"));
    assert_eq!(four.neighbour(&in_red.ip().to_string()), in_red.mac("eth0"));
    // The gateway is not reachable from the other overlay, even with routes and neighbour entries set by hand.
    two.assert_cannot_reach("10.1.2.1");
    two.run("ip route add default via 10.1.2.1");
    two.assert_cannot_reach("192.0.2.2");
    let bridge = site.link("ov43").mac;
    two.run(&format!("ip neigh replace 10.1.2.1 lladdr {bridge} dev eth0 nud permanent"));
    two.run("ip addr add 10.9.9.9/32 dev eth0");
    two.run(&format!("ip route add {}/32 via 10.1.2.1 src 10.9.9.9", third.ip()));
    two.assert_cannot_reach(third.ip());
    one.assert_reaches("192.0.2.2");
}

/// The host cannot have the same address on two bridges.
#[test]
fn a_gateway_address_of_another_overlay_is_refused() {
    let site = Site::new();
    let blue = minimal_overlay("blue", 42).subnet(V4).with_nat();
    let red = minimal_overlay("red", 43).subnet(V4).with_nat();
    site.prepare_network(&red);
    let (_one, _) = site.attach(&blue, "one");
    let two = site.sandbox("two");
    let before = site.snapshot();
    site.add(&red, &two).fails_with(7, &["10.1.2.1", "ov43", "ov42", "subnet of its own"]);
    site.assert_unchanged(&before);
}

#[test]
fn an_internal_overlay_cannot_reach_the_outside() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24"]);
    let internal = minimal_overlay("blue", 42)
        .with("peers", serde_json::json!(["192.0.2.2"]))
        .host_range(V4)
        .with_nat()
        .with("internal", true);
    let (one, result) = site.attach(&internal, "one");
    site.set_sysctl("net/ipv4/ip_forward", "1");
    one.assert_reaches("10.1.2.99");
    one.assert_reaches("10.1.2.1");
    one.run("ip route replace default via 10.1.2.1");
    one.assert_cannot_reach("192.0.2.2");
    site.far.run(&format!("ip route add {}/32 via 192.0.2.1", result.ip()));
    site.far.assert_cannot_reach(result.ip());
}
