//! VLANs: CHECK, GC, STATUS, errors and upgrades.

mod check;
mod keys;

use cnm_tests::{Conf, Feature, Host, OUTSIDE, Plugins, require_features};
use serde_json::json;

use super::assert_no_firewall_rules;
use crate::bridge::vm::disable_bridge_nf_call_iptables;
use crate::bridge::{dual_stack_network, ipv4_network, nat_network};

fn gateway() -> Conf {
    dual_stack_network().with("isGateway", true).with("vlan", 100)
}

/// Returns a network in a VLAN of the bridge `br-web`.
fn on_the_same_bridge(name: &str, vlan: u16) -> Conf {
    let conf = Conf::new("bridge", name).version("1.1.0").with("bridge", "br-web").with("vlan", vlan);
    conf.with("isGateway", true).subnet(&format!("10.0.{vlan}.0/24"))
}

/// Returns the ports of `br-web` that are veth ends of VLAN gateways.
fn gateway_ports(host: &Host) -> Vec<String> {
    let is_one = |port: &String| host.link(port).json["link"].as_str().is_some_and(|peer| peer.starts_with("br-web."));
    host.ports("br-web").into_iter().filter(is_one).collect()
}

#[test]
fn the_next_add_restores_a_deleted_gateway() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let (one, result) = host.attach(&gateway(), "one");
    host.run("ip link del br-web.100");
    one.assert_cannot_reach("10.1.2.1");
    host.check(&gateway().prev_result(&result), &one).fails().assert_contains(&["veth", "is missing"]);
    let _two = host.attach(&gateway(), "two");
    one.assert_reaches("10.1.2.1");
    host.check(&gateway().prev_result(&result), &one).succeeds_silently();
}

#[test]
fn gc_deletes_the_bridge_with_its_vlan_gateways() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let conf = nat_network().version("1.1.0").with("vlan", 100);
    let (one, _) = host.attach(&conf, "one");
    host.gc(&conf.clone().valid_attachments(&[("one", "eth0")])).succeeds_silently();
    one.assert_reaches("10.1.2.1");
    one.delete();
    host.gc(&conf.valid_attachments(&[])).succeeds_silently();
    assert_no_firewall_rules(&host);
    for link in ["br-web", "br-web.100"] {
        assert!(!host.has_link(link), "{link} is left");
    }
    assert_eq!(host.links().len(), 1, "nothing but lo");
}

#[test]
fn gc_keeps_the_vlan_gateways_of_other_networks() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let (red, blue) = (on_the_same_bridge("red", 10), on_the_same_bridge("blue", 20));
    let (one, _) = host.attach(&red, "one");
    let (two, _) = host.attach(&blue, "two");
    host.del(&red, &one).succeeds_silently();
    host.gc(&red.valid_attachments(&[])).succeeds_silently();
    assert!(!host.has_link("br-web.10"));
    two.assert_reaches("10.0.20.1");
    host.del(&blue, &two).succeeds_silently();
    host.gc(&blue.valid_attachments(&[])).succeeds_silently();
    assert!(!host.has_link("br-web.20"));
}

#[test]
fn a_bridge_without_vlan_filtering_is_refused() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    host.run("ip link add name br-web type bridge");
    let one = host.sandbox("one");
    let before = host.snapshot();
    let conf = ipv4_network().version("1.1.0").with("vlan", 100);
    host.add(&conf, &one).fails_with(7, &["br-web", "ip link set br-web type bridge vlan_filtering 1"]);
    host.assert_unchanged(&before);
    host.status(&conf).fails_with(50, &["br-web", "vlan_filtering 1"]);
    host.run("ip link set br-web type bridge vlan_filtering 1");
    host.status(&conf).succeeds_silently();
    host.add(&conf, &one).succeeds();
}

#[test]
fn a_failed_add_leaves_no_port_and_no_vlan() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    host.prepare_network(&gateway());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let full = gateway()
        .ipam("ranges", json!([[{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.2.9", "rangeEnd": "10.1.2.9" }]]));
    host.add(&full, &one).succeeds();
    let two = host.sandbox("two");
    host.add(&full, &two).fails().assert_contains(&["no IP addresses available"]);
    host.del(&full, &one).succeeds_silently();
    two.delete();
    host.assert_unchanged(&before);
}

#[test]
fn an_internal_network_in_a_vlan_reaches_only_its_gateway() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let _outside = host.outside();
    let conf = nat_network().with("vlan", 100).with("internal", true);
    let (one, result) = host.attach(&conf, "one");
    one.assert_reaches("10.1.2.1");
    host.run("sysctl -q -w net.ipv4.ip_forward=1");
    one.assert_cannot_reach(OUTSIDE[0]);
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    assert_no_firewall_rules(&host);
}

#[test]
fn without_icc_containers_in_a_vlan_do_not_reach_each_other() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    disable_bridge_nf_call_iptables(&host);
    let _outside = host.outside();
    let conf = nat_network().with("vlan", 100).with("icc", false);
    let (one, _) = host.attach(&conf, "one");
    let (_two, second) = host.attach(&conf, "two");
    one.assert_reaches("10.1.2.1");
    one.assert_reaches(OUTSIDE[0]);
    for address in second.addresses() {
        one.assert_cannot_reach(address.addr());
    }
}

#[test]
fn a_vlan_gateway_of_the_reference_plugin_is_used() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    disable_bridge_nf_call_iptables(&host);
    let _outside = host.outside();
    let conf = nat_network().with("vlan", 100);
    let (old, new) = (host.sandbox("old"), host.sandbox("new"));
    let first = host.call("ADD", &conf, &old).with_plugins(&Plugins::reference()).run().result();
    let second = host.add(&conf, &new).result();
    old.assert_reaches(second.ip());
    for sandbox in [&old, &new] {
        sandbox.assert_reaches("10.1.2.1");
        sandbox.assert_reaches(OUTSIDE[0]);
    }
    assert_eq!(host.ports("br-web").len(), 3, "one gateway for both");
    host.check(&conf.clone().prev_result(&first), &old).succeeds_silently();
    host.check(&conf.clone().prev_result(&second), &new).succeeds_silently();
    host.del(&conf.clone().prev_result(&first), &old).succeeds_silently();
    host.del(&conf.prev_result(&second), &new).succeeds_silently();
    assert_eq!(host.ports("br-web").len(), 1);
    assert_no_firewall_rules(&host);
}

#[test]
fn the_reference_plugin_uses_and_deletes_cnms_vlans() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let conf = gateway();
    let (old, new) = (host.sandbox("old"), host.sandbox("new"));
    let first = host.add(&conf, &old).result();
    let second = host.call("ADD", &conf, &new).with_plugins(&Plugins::reference()).run().result();
    old.assert_reaches(second.ip());
    new.assert_reaches("10.1.2.1");
    for (sandbox, result) in [(&old, &first), (&new, &second)] {
        host.call("DEL", &conf.clone().prev_result(result), sandbox)
            .with_plugins(&Plugins::reference())
            .run()
            .succeeds_silently();
    }
    assert_eq!(host.ports("br-web").len(), 1);
}

#[test]
fn parallel_adds_and_dels_in_two_vlans() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let sandboxes = host.sandboxes(8);
    let confs: Vec<Conf> = (0..8).map(|n| on_the_same_bridge(&format!("net{}", n % 2), 10 + n % 2)).collect();
    let pending: Vec<_> =
        confs.iter().zip(&sandboxes).map(|(conf, sandbox)| host.call("ADD", conf, sandbox).start()).collect();
    let results: Vec<_> = pending.into_iter().map(|call| call.finish().result()).collect();
    assert_eq!(gateway_ports(&host).len(), 2);
    for (n, sandbox) in sandboxes.iter().enumerate() {
        sandbox.assert_reaches(format!("10.0.{}.1", 10 + n % 2));
        assert_eq!(host.vlans(&results[n].host_link()), [format!("{} pvid untagged", 10 + n % 2)]);
    }
    let pending: Vec<_> =
        confs.iter().zip(&sandboxes).map(|(conf, sandbox)| host.call("DEL", conf, sandbox).start()).collect();
    for call in pending {
        call.finish().succeeds_silently();
    }
    assert_eq!(host.ports("br-web").len(), 2);
}
