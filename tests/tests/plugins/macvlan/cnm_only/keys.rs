//! Keys that Debian's version of the reference plugin does not have, and better errors.

use cnm_tests::{Conf, Host, Lan, eventually};
use serde_json::json;

use crate::macvlan::{dual_stack_network, ipv4_network};

#[test]
fn bcqueuelen_sets_the_length_of_the_broadcast_queue() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    for (name, conf, wanted) in [("one", ipv4_network(), 1000), ("two", ipv4_network().with("bcqueuelen", 5000), 5000)]
    {
        let (sandbox, _) = host.attach(&conf, name);
        assert_eq!(sandbox.link("eth0").json["linkinfo"]["info_data"]["bcqueuelen"], json!(wanted), "{name}");
    }
}

#[test]
fn link_in_container_uses_a_master_in_the_sandbox() {
    for conf in
        [ipv4_network().with("linkInContainer", true), ipv4_network().with("linkInContainer", true).without("master")]
    {
        let host = Host::new();
        let lan = Lan::new(&host);
        let one = host.sandbox("one");
        lan.connect(&one, 30);
        one.run("ip route add default via 10.1.2.1 dev eth0");
        let before = one.link("eth0").index;
        let add = host.call("ADD", &conf, &one).ifname("net1").run();
        let result = add.result();
        assert_eq!(one.link("net1").kind, "macvlan");
        lan.station.assert_reaches(result.ip());
        host.call("CHECK", &conf.clone().prev_result(&result), &one).ifname("net1").run().succeeds_silently();
        host.call("DEL", &conf, &one).ifname("net1").run().succeeds_silently();
        assert!(!one.has_link("net1"));
        assert_eq!(one.link("eth0").index, before);
    }
}

#[test]
fn parent_is_an_alias_of_master() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (_one, result) = host.attach(&crate::macvlan::ipv4_network().without("master").with("parent", "eth0"), "one");
    lan.station.assert_reaches(result.ip());
    let two = host.sandbox("two");
    let both = crate::macvlan::ipv4_network().with("parent", "eth1");
    host.add(&both, &two).fails_with(7, &["parent", "a synonym of `master`", "eth1"]);
}

/// The reference plugin announces only IPv4 addresses.
#[test]
fn add_announces_ipv4_and_ipv6_addresses() {
    let host = Host::new();
    crate::macvlan::smoke::assert_announced(
        &host,
        &Lan::new(&host),
        &dual_stack_network(),
        &["10.1.2.100", "fd00:1:2::100"],
    );
}

/// With duplicate address detection the addresses would be unusable for one to two seconds.
#[test]
fn ipv6_addresses_are_usable_at_once() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, _) = host.attach(&dual_stack_network(), "one");
    let dump = one.run("ip -6 addr show dev eth0 scope global");
    assert!(dump.contains("nodad") && !dump.contains("tentative"), "{dump}");
    // Even without the detection, the kernel adds this route in the background.
    eventually("the address has its local route", || {
        let routes = one.run("ip -6 route show table local");
        if routes.contains("local fd00:1:2::100 ") { Ok(()) } else { Err(routes) }
    });
    assert!(one.ping("fd00:1:2::20"));
    drop(lan);
}

#[test]
fn the_error_names_the_missing_parent_of_a_vlan() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let one = host.sandbox("one");
    let before = host.snapshot();
    host.add(&ipv4_network().with("master", "nothing.10"), &one).fails().assert_contains(&[
        "nothing.10",
        "Link not found",
        "because nothing is missing",
    ]);
    host.assert_unchanged(&before);
}

#[test]
fn an_existing_interface_named_like_a_vlan_is_used_as_master() {
    let host = Host::new();
    let lan = Lan::new(&host);
    host.run("ip link set eth0 down");
    host.run("ip link set eth0 name eth0.10");
    host.run("ip link set eth0.10 up");
    let conf = crate::macvlan::ipv4_network().with("master", "eth0.10");
    let (one, result) = host.attach(&conf, "one");
    lan.station.assert_reaches(result.ip());
    host.del(&conf, &one).succeeds_silently();
    assert!(host.has_link("eth0.10"), "the plugin has not created it");
}

#[test]
fn a_bridge_port_is_refused_as_master() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.run("ip link add br0 type bridge");
    host.run("ip link set eth0 master br0");
    let one = host.sandbox("one");
    let before = host.snapshot();
    host.add(&ipv4_network(), &one).fails().assert_contains(&["eth0 has another use", "to that bridge or bond"]);
    host.assert_unchanged(&before);
}

#[test]
fn a_second_add_fails_and_keeps_the_first_attachment() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, result) = host.attach(&dual_stack_network(), "one");
    let before = host.snapshot();
    host.add(&dual_stack_network(), &one).fails().assert_contains(&["already attached", "one", "lan"]);
    host.assert_unchanged(&before);
    lan.station.assert_reaches(result.ip());
    host.call("ADD", &dual_stack_network(), &one)
        .container("another")
        .run()
        .fails()
        .assert_contains(&["eth0", "file exists"]);
    host.assert_unchanged(&before);
}

#[test]
fn an_existing_interface_in_the_sandbox_is_kept() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&ipv4_network());
    let one = host.sandbox("one");
    one.run("ip link add eth0 type veth peer name other");
    let before = host.snapshot();
    host.add(&ipv4_network(), &one).fails().assert_contains(&["eth0", "file exists"]);
    host.del(&ipv4_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_sandbox_can_have_two_interfaces() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, first) = host.attach(&crate::macvlan::ipv4_network(), "one");
    let second = host.call("ADD", &crate::macvlan::ipv4_network(), &one).ifname("net1").run().result();
    assert_ne!(first.mac("eth0"), second.mac("net1"));
    lan.station.assert_reaches(second.ip());
    host.call("DEL", &crate::macvlan::ipv4_network(), &one).ifname("net1").run().succeeds_silently();
    assert!(one.has_link("eth0") && !one.has_link("net1"));
    lan.station.assert_reaches(first.ip());
}

#[test]
fn the_result_of_version_1_1_0_has_the_mtu() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.run("ip link set eth0 mtu 1450");
    let conf = Conf::macvlan("lan").version("1.1.0");
    let (_one, result) = host.attach(&conf, "one");
    assert_eq!(result["interfaces"][0]["mtu"], json!(1450));
}

/// The kernel's error is "Address already in use".
#[test]
fn a_mac_address_that_another_macvlan_has_is_refused() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let taken = ipv4_network().with("mac", "02:00:00:00:00:0a");
    let (_one, _) = host.attach(&taken, "one");
    let two = host.sandbox("two");
    let before = host.snapshot();
    host.add(&taken, &two).fails().assert_contains(&["up", "another interface on the same master", "MAC address"]);
    host.assert_unchanged(&before);
}

/// A link on the host would be visible to udev and other programs. It would also use an interface index, which this
/// test measures.
#[test]
fn the_link_is_created_in_the_sandbox_not_on_the_host() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let index = |name: &str| {
        host.run(&format!("ip link add {name} type ifb"));
        host.link(name).index
    };
    let (one, first) = (host.sandbox("one"), index("p0"));
    host.add(&dual_stack_network(), &one).succeeds();
    assert_eq!(index("p1"), first + 1, "a link was created on the host in between");
    host.run("ip link add moved link eth0 type macvlan");
    host.run("ip link set moved netns one");
    assert_eq!(index("p2"), first + 3, "a link that is created on the host uses an index");
}
