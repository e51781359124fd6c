//! ADD and DEL do not change links and addresses that they have not created.

use cnm_tests::{Conf, Host};

use crate::bridge::{V4, ipv4_network, nat_network};

#[test]
fn an_existing_eth0_survives_add_and_del() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    let one = host.sandbox("one");
    host.run("ip link add peer0 type veth peer name eth0 netns one");
    one.run("ip addr add 192.0.2.1/24 dev eth0");
    let before = host.snapshot();
    let index = one.link("eth0").index;
    host.add(&nat_network(), &one).fails().assert_contains(&["eth0", "already exists"]);
    host.assert_unchanged(&before);
    host.del(&nat_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
    assert_eq!(one.link("eth0").index, index);
}

#[test]
fn del_keeps_ports_that_the_plugin_has_not_created() {
    let host = Host::new();
    host.prepare_network(&ipv4_network());
    let one = host.sandbox("one");
    host.run("ip link add mine type veth peer name eth0 netns one");
    host.run("ip link set mine master br-web up");
    let before = host.snapshot();
    host.del(&ipv4_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_second_add_fails_and_keeps_the_first_attachment() {
    let host = Host::new();
    let _outside = host.outside();
    let (one, result) = host.attach(&nat_network(), "one");
    let before = host.snapshot();
    let _ = host.add(&nat_network(), &one).fails();
    host.assert_unchanged(&before);
    one.assert_reaches("198.51.100.2");
    host.check(&nat_network().prev_result(&result), &one).succeeds_silently();
}

#[test]
fn add_with_a_used_container_id_fails_and_keeps_the_first_attachment() {
    let host = Host::new();
    let (one, result) = host.attach(&nat_network(), "one");
    let two = host.sandbox("two");
    let before = host.snapshot();
    let _ = host.call("ADD", &nat_network(), &two).container("one").run().fails();
    host.assert_unchanged(&before);
    host.check(&nat_network().prev_result(&result), &one).succeeds_silently();
}

#[test]
fn a_failed_add_leaves_nothing() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    for conf in [
        // The route's gateway is not on the link.
        nat_network().ipam("routes", serde_json::json!([{ "dst": "192.0.2.0/24", "gw": "203.0.113.1" }])),
        // The bridge has another address.
        ipv4_network().with("isGateway", true).ipam("ranges", serde_json::json!([[{ "subnet": "10.9.9.0/24" }]])),
        nat_network().ipam("type", "no-such-ipam"),
        nat_network().with("runtimeConfig", serde_json::json!({ "ips": ["192.0.2.1"] })),
    ] {
        let _ = host.add(&conf, &one).fails();
        host.assert_unchanged(&before);
    }
}

#[test]
fn add_fails_if_the_bridges_name_is_another_kind_of_link() {
    let host = Host::new();
    let one = host.sandbox("one");
    host.run("ip link add br-web type veth peer name other");
    let before = host.snapshot();
    host.add(&ipv4_network(), &one).fails().assert_contains(&["br-web", "not a bridge"]);
    host.assert_unchanged(&before);
    host.del(&ipv4_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn add_fails_if_the_bridge_has_the_gateway_of_another_network() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    let two = host.sandbox("two");
    let before = host.snapshot();
    let other = Conf::bridge("web").with("name", "other").with("isGateway", true).subnet("10.9.9.0/24");
    let failure = host.add(&other, &two).fails();
    failure.assert_contains(&["br-web", "already has an IP address different from 10.9.9.1/24", "10.1.2.1"]);
    // The directory of host-local is created before the bridge is checked.
    let rest = |state: cnm_tests::Snapshot| {
        state.without(&["file /var/lib/cni/networks/other", "file /var/lib/cni/networks/.other"])
    };
    cnm_tests::eventually("nothing else is left", || rest(before.clone()).compare(&rest(host.snapshot())));
    assert!(!host.list_directory("/var/lib/cni/networks/other").contains(&"10.9.9.2".to_owned()));
}

#[test]
fn the_error_names_a_missing_ipam_plugin() {
    let host = Host::new();
    let one = host.sandbox("one");
    let conf = Conf::bridge("web").with("ipam", serde_json::json!({ "type": "no-such-ipam", "subnet": V4 }));
    host.add(&conf, &one).fails().assert_contains(&["no-such-ipam", host.plugins().directory()]);
}

#[test]
fn the_gateways_of_two_ipv4_subnets_do_not_displace_each_other() {
    for force in [false, true] {
        let host = Host::new();
        let conf = ipv4_network().subnet("10.1.3.0/24").with("isGateway", true).with("forceAddress", force);
        let (one, result) = host.attach(&conf, "one");
        assert_eq!(host.address_texts("br-web"), ["10.1.2.1/24", "10.1.3.1/24"]);
        one.assert_reaches("10.1.3.1");
        host.check(&conf.prev_result(&result), &one).succeeds_silently();
    }
}
