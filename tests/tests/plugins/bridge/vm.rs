//! VLANs and VRFs.

use cnm_tests::{Conf, Feature, Host, OUTSIDE, UPLINK, require_features};

use crate::bridge::{dual_stack_network, ipv4_network, nat_network};

/// Disables br_netfilter's iptables calls for bridged frames.
///
/// With these calls, the first packet of a connection passes the NAT hooks while it is bridged to the VLAN's gateway.
/// The kernel decides about NAT only once, so the routed connection is not masqueraded, as with the reference plugins.
pub(crate) fn disable_bridge_nf_call_iptables(host: &Host) {
    for family in ["iptables", "ip6tables"] {
        let key = format!("net/bridge/bridge-nf-call-{family}");
        if host.read_file(&format!("/proc/sys/{key}")).is_some() {
            host.set_sysctl(&key, "0");
        }
    }
}

/// Returns a network without addresses on the bridge `br-web`, in one VLAN.
pub(crate) fn vlan_network(vlan: u16) -> Conf {
    Conf::bridge("web").with("vlan", vlan)
}

#[test]
fn the_port_is_untagged_in_its_vlan() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let conf = ipv4_network().with("vlan", 100);
    let (one, result) = host.attach(&conf, "one");
    let vlans = host.vlans(&result.host_link());
    assert!(vlans.contains(&"100 pvid untagged".into()), "{vlans:?}");
    assert_eq!(host.link("br-web").json["linkinfo"]["info_data"]["vlan_filtering"], 1);
    assert_eq!(result.interfaces().len(), 3);
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    assert!(!host.has_link(&result.host_link()));
}

#[test]
fn containers_reach_only_their_own_vlan() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let sandboxes: Vec<_> =
        [("a", 100), ("b", 100), ("c", 200)].map(|(name, vlan)| host.attach(&vlan_network(vlan), name).0).into();
    for (sandbox, last) in sandboxes.iter().zip(1..) {
        sandbox.run(&format!("ip addr add 192.0.2.{last}/24 dev eth0"));
    }
    sandboxes[0].assert_reaches("192.0.2.2");
    sandboxes[1].assert_reaches("192.0.2.1");
    sandboxes[0].assert_cannot_reach("192.0.2.3");
    sandboxes[2].assert_cannot_reach("192.0.2.2");
}

#[test]
fn the_gateway_of_a_vlan_is_an_interface_of_the_bridge() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let conf = dual_stack_network().with("isGateway", true).with("vlan", 100);
    let (one, result) = host.attach(&conf, "one");
    let names = result.interfaces();
    assert_eq!((names[0].as_str(), names[2].as_str(), names[3].as_str()), ("br-web", "eth0", "br-web.100"));
    assert_eq!(result.mac("br-web.100"), Some(host.link("br-web.100").mac));
    assert_eq!(host.address_texts("br-web"), Vec::<String>::new());
    assert_eq!(host.address_texts("br-web.100"), ["10.1.2.1/24", "fd00:1:2::1/64"]);
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "1");
    for gateway in ["10.1.2.1", "fd00:1:2::1"] {
        one.assert_reaches(gateway);
    }
    // The other end of the gateway's veth is a port that is only in this VLAN.
    let ports = host.ports("br-web");
    let port = ports.iter().find(|&port| *port != names[1]).expect("a second port");
    assert!(host.vlans(port).contains(&"100 pvid untagged".into()), "{:?}", host.vlans(port));
    let (other, _) = host.attach(&vlan_network(200), "other");
    other.run("ip addr add 10.1.2.77/24 dev eth0");
    other.assert_cannot_reach("10.1.2.1");
    // The second endpoint uses the same gateway.
    let (two, second) = host.attach(&conf, "two");
    two.assert_reaches("10.1.2.1");
    one.assert_reaches(second.ip());
    assert_eq!(host.ports("br-web").len(), 4);
    host.check(&conf.clone().prev_result(&second), &two).succeeds_silently();
    // The gateway stays after DEL, like the bridge.
    host.del(&conf, &two).succeeds_silently();
    one.assert_reaches("10.1.2.1");
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(host.address_texts("br-web.100"), ["10.1.2.1/24", "fd00:1:2::1/64"]);
}

#[test]
fn containers_in_a_vlan_reach_the_outside() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    disable_bridge_nf_call_iptables(&host);
    let outside = host.outside();
    let echo = outside.echo();
    let (one, _) = host.attach(&nat_network().with("vlan", 7), "one");
    for (server, uplink) in OUTSIDE.into_iter().zip(UPLINK) {
        assert_eq!(one.source_address_at(server, &echo).to_string(), uplink);
    }
}

/// Hosts with Docker or Kubernetes enable `bridge-nf-call-iptables`. `docs/reference/firewalls.md` has nftables
/// rules for them, which this test applies. If the first part of the test fails, the rules are no longer necessary.
#[test]
fn with_bridge_nf_call_iptables_the_documented_rules_masquerade_vlans() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    for family in ["iptables", "ip6tables"] {
        host.set_sysctl(&format!("net/bridge/bridge-nf-call-{family}"), "1");
    }
    let outside = host.outside();
    let echo = outside.echo();
    let (one, _) = host.attach(&nat_network().with("vlan", 7), "one");
    for server in OUTSIDE {
        assert_eq!(one.query_tcp((server, echo.port())), None, "not masqueraded");
    }
    let documentation = include_str!("../../../../docs/reference/firewalls.md");
    let rules = documentation.split("```").find(|part| part.contains("chain bridged {")).expect("the documented rules");
    host.write_file("/run/bridged.nft", rules);
    host.run("nft -f /run/bridged.nft");
    for (server, uplink) in OUTSIDE.into_iter().zip(UPLINK) {
        assert_eq!(one.source_address_at(server, &echo).to_string(), uplink);
    }
}

#[test]
fn two_vlans_of_one_bridge_have_separate_gateways() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let net = |name: &str, vlan: u16, subnet: &str| {
        Conf::new("bridge", name)
            .with("bridge", "br-web")
            .with("vlan", vlan)
            .with("isDefaultGateway", true)
            .subnet(subnet)
    };
    let (one, first) = host.attach(&net("red", 10, "10.0.10.0/24"), "one");
    let (two, second) = host.attach(&net("blue", 20, "10.0.20.0/24"), "two");
    assert_eq!(host.address_texts("br-web.10"), ["10.0.10.1/24"]);
    assert_eq!(host.address_texts("br-web.20"), ["10.0.20.1/24"]);
    one.assert_reaches(second.ip());
    two.assert_reaches(first.ip());
    host.run("sysctl -q -w net.ipv4.ip_forward=0");
    one.assert_cannot_reach(second.ip());
    one.assert_reaches("10.0.10.1");
}

#[test]
fn macspoofchk_works_in_a_vlan() {
    require_features(&[Feature::VlanFiltering]);
    let host = Host::new();
    let conf = ipv4_network().with("vlan", 9).with("macspoofchk", true);
    let (one, _) = host.attach(&conf, "one");
    let (_two, second) = host.attach(&conf, "two");
    one.assert_reaches(second.ip());
    one.run("ip link set eth0 address 02:00:00:00:00:99");
    one.assert_cannot_reach(second.ip());
}

/// For the rules that match packets leaving the host, the input interface is the VRF, not the bridge.
#[test]
fn a_bridge_in_a_vrf_is_masqueraded() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let outside = host.outside();
    for line in [
        "ip link add red type vrf table 7",
        "ip link set red up",
        "ip link add br-web type bridge",
        "ip link set br-web master red",
        "ip link set eth0 master red",
        "ip route add default via 198.51.100.2 dev eth0 vrf red",
    ] {
        host.run(line);
    }
    let conf = ipv4_network().with_nat();
    let (one, result) = host.attach(&conf, "one");
    assert_eq!(one.source_address_at(OUTSIDE[0], &outside.echo()).to_string(), UPLINK[0]);
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
}
