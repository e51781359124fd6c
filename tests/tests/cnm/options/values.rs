//! Values of options with which a network would not work.

use serde_json::json;

use crate::test_host::TestHost;

const BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const TRUSTED: &str = "com.docker.network.bridge.trusted_host_interfaces";
const OUTBOUND: &str = "com.docker.network.host_ipv4";

#[test]
fn errors_name_the_option_that_the_user_has_typed() {
    let host = TestHost::new();
    for (options, error) in [
        (format!("-o {OUTBOUND}=0.0.0.0"), format!("option {OUTBOUND}: other machines cannot reply to 0.0.0.0")),
        ("-o outbound_addr4=127.0.0.1".into(), "option outbound_addr4: other machines cannot reply".into()),
        (format!("-o {OUTBOUND}=192.0.2.7 --internal"), format!("option {OUTBOUND}: an outbound address needs")),
        (format!("-o {BINDING}=::1"), format!("option {BINDING}: ports cannot be published on the IPv6 loopback")),
        (format!("-o {TRUSTED}=eth0,eth1"), format!("option {TRUSTED}=eth0,eth1: expected a colon between")),
        (format!("-o {TRUSTED}=eth0:a/b"), format!("option {TRUSTED}: no interface can have the name \"a/b\"")),
        ("-o ingressRate=10M -o ingressBurst=1500".into(), "option ingressBurst: a burst of 1500 bits is too".into()),
        ("-o egressRate=10M -o egressBurst=20k -o mtu=9000".into(), "one packet of 9000 bytes".into()),
        ("--interface-name a/b".into(), "--interface-name: expected an interface name".into()),
        ("-o gatewayModeIPv4=isolated".into(), "add --internal".into()),
        ("-o mode=unmanaged -o icc=false".into(), "the driver bridge with mode=unmanaged has no option icc".into()),
    ] {
        host.assert_refuses(&format!("network create {options} n"), &error);
    }
}

/// The address may be added later, so the network is created.
#[test]
fn an_address_that_the_host_lacks_is_reported() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _one = host.sandbox("one");
    for option in [OUTBOUND, BINDING] {
        let expected = format!("option {option}: this host does not have the address 198.51.100.7");
        let warnings = host.cnm_warnings(&format!("network create -o {option}=198.51.100.7 n"));
        assert!(warnings.contains(&expected), "{warnings}");
        host.cnm("connect n one");
        host.assert_refuses("check n one", &expected);
        host.assert_refuses("status n", &expected);
        host.run("ip address add 198.51.100.7/24 dev eth0");
        host.cnm("check n one");
        host.cnm("status n");
        host.run("ip address del 198.51.100.7/24 dev eth0");
        host.cnm("network rm --force n");
    }
}

#[test]
fn a_bridge_or_vrf_that_must_exist_is_reported() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _one = host.sandbox("one");
    for (options, warning, error) in [
        ("-o vrf=blue", "the vrf blue is missing", "the vrf blue is missing"),
        ("-o vrf=eth0", "the interface eth0 is not a vrf", "the interface eth0 is not a vrf"),
        ("-o mode=unmanaged --interface-name eth0", "is not a bridge", "the interface eth0 is not a bridge"),
    ] {
        let warnings = host.cnm_warnings(&format!("network create {options} n"));
        assert!(warnings.contains(warning), "{options}: {warnings}");
        host.assert_refuses("connect n one", error);
        host.cnm("network rm n");
    }
}

#[test]
fn the_largest_packet_passes_the_smallest_burst() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    // At the first rate, one second of traffic is less than one packet.
    for options in
        ["-o ingressRate=10k", "-o ingressRate=10M -o ingressBurst=12164", "-o ingressRate=10G -o ingressBurst=32144"]
    {
        host.cnm(&format!("network create --subnet 10.7.0.0/24 {options} n"));
        host.cnm("connect n one");
        one.assert_reaches("10.7.0.1");
        one.run("ping -c 1 -w 5 -s 1472 10.7.0.1");
        host.cnm("network rm --force n");
    }
}

#[test]
fn dockers_default_binding_publishes_ports_for_ipv6_too() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    host.cnm(&format!("network create --ipv6 -o {BINDING}=0.0.0.0 n"));
    host.cnm(&format!("connect n one --cap {}", json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]})));
    one.assert_reaches("2001:db8:51::2");
    let _web = one.echo_on(80);
    for address in ["198.51.100.1:8080", "[2001:db8:51::1]:8080"] {
        assert!(outside.query_tcp(address).is_some(), "{address}");
    }
}
