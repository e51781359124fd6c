//! Keys and results that Debian's version of the reference plugin (1.1.1) does not have.

use cnm_tests::{Conf, Feature, Host};
use serde_json::json;

use crate::bridge::{dual_stack_network, ipv4_network};

#[test]
fn addresses_are_not_tentative_after_add() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network().with("isGateway", true), "one");
    for (place, device) in [(&*one, "eth0"), (&*host, "br-web")] {
        for address in place.addresses(device) {
            assert!(address.json["tentative"].is_null(), "{}", address.json);
        }
    }
}

#[test]
fn configured_dns_overrides_dns_from_ipam() {
    let host = Host::new();
    host.write_file("/etc/cni/resolv.conf", "nameserver 192.0.2.53\nsearch ipam.example\n");
    let from_ipam = ipv4_network().ipam("resolvConf", "/etc/cni/resolv.conf");
    let (_one, result) = host.attach(&from_ipam, "one");
    assert_eq!(result["dns"], json!({ "nameservers": ["192.0.2.53"], "search": ["ipam.example"] }));
    let own = from_ipam.with("dns", json!({ "nameservers": ["192.0.2.54"] }));
    let (_two, result) = host.attach(&own, "two");
    assert_eq!(result["dns"], json!({ "nameservers": ["192.0.2.54"] }));
}

#[test]
fn enabledad_enables_duplicate_address_detection() {
    let host = Host::new();
    let (one, _) = host.attach(&dual_stack_network().with("enabledad", true), "one");
    assert_eq!(one.sysctl("net/ipv6/conf/eth0/accept_dad"), "1");
    assert_eq!(one.sysctl("net/ipv6/conf/eth0/enhanced_dad"), "1");
    let (two, _) = host.attach(&dual_stack_network(), "two");
    assert_eq!(two.sysctl("net/ipv6/conf/eth0/accept_dad"), "0");
    assert_eq!(two.sysctl("net/ipv4/conf/eth0/arp_notify"), "1");
    assert_eq!(two.sysctl("net/ipv6/conf/eth0/keep_addr_on_down"), "1");
}

#[test]
fn port_isolation_sets_the_flag_of_the_port() {
    let host = Host::new();
    let (one, first) = host.attach(&ipv4_network().with("portIsolation", true), "one");
    let (two, second) = host.attach(&ipv4_network().with("portIsolation", true), "two");
    let (_three, third) = host.attach(&ipv4_network(), "three");
    assert_eq!(host.link(&first.host_link()).port_flag("isolated"), Some(true));
    assert_eq!(host.link(&third.host_link()).port_flag("isolated"), Some(false));
    one.assert_cannot_reach(second.ip());
    one.assert_reaches(third.ip());
    two.assert_reaches(third.ip());
}

#[test]
fn disable_container_interface_leaves_the_interface_down() {
    let host = Host::new();
    let conf = Conf::bridge("web").with("disableContainerInterface", true);
    let (one, result) = host.attach(&conf, "one");
    assert!(!one.link("eth0").up);
    assert_eq!(host.ports("br-web"), [result.host_link()]);
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    assert!(!one.has_link("eth0"));
}

#[test]
fn vlans_are_refused_if_the_kernel_cannot_filter_them() {
    let host = Host::new();
    // The tests in `vm` check what VLANs do.
    let supported = Feature::VlanFiltering.is_available();
    let one = host.sandbox("one");
    let before = host.snapshot();
    for conf in [
        ipv4_network().with("vlan", 7),
        ipv4_network().with("vlanTrunk", json!([{ "id": 7 }, { "minID": 20, "maxID": 30 }])),
        ipv4_network().with("vlan", 7).with("preserveDefaultVlan", true),
    ] {
        if supported {
            host.add(&conf, &one).succeeds();
            host.del(&conf, &one).succeeds_silently();
            continue;
        }
        host.add(&conf, &one).fails().assert_contains(&["VLAN filtering", "br-web"]);
        host.assert_unchanged(&before);
    }
}

#[test]
fn preserve_default_vlan_without_vlan_has_no_effect() {
    let host = Host::new();
    let (one, _) = host.attach(&ipv4_network().with("preserveDefaultVlan", true).with("isGateway", true), "one");
    one.assert_reaches("10.1.2.1");
}

#[test]
fn a_default_route_of_ipam_is_added_only_once() {
    let host = Host::new();
    let conf = dual_stack_network().with("isDefaultGateway", true).routes(&["0.0.0.0/0", "::/0"]);
    let (one, _) = host.attach(&conf, "one");
    let defaults = one.routes().into_iter().filter(|route| route.to == "default");
    let gateways: Vec<String> = defaults.map(|route| route.via).collect();
    assert_eq!(gateways, ["10.1.2.1", "fd00:1:2::1"]);
}
