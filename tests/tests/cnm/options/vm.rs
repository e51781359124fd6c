//! Options that need kernel features which this machine may not have.

use cnm_tests::require_features;
use serde_json::json;

use super::{CONNECT, CREATE, DRIVERS, Here};
use crate::test_host::{TestHost, assert_reaches_if};

#[test]
fn options_for_other_kernels_work() {
    for (names, here) in [CREATE, CONNECT, DRIVERS].into_iter().flatten() {
        if let Here::WorksWith(feature, check) = here {
            eprintln!("{names:?}");
            require_features(&[*feature]);
            check();
        }
    }
}

/// Networks with one bridge are separate. The default name of the bridge leaves room for the number of the VLAN.
pub(super) fn vlan() {
    let host = TestHost::new();
    let (one, _two, three) = (host.sandbox("one"), host.sandbox("two"), host.sandbox("three"));
    host.cnm("network create --subnet 10.7.0.0/24 -o vlan=4094 a");
    host.cnm("network create --subnet 10.8.0.0/24 -o vlan=8 --interface-name br-ca97811 b");
    for (network, sandbox, vlan) in [("a", "one", 4094), ("a", "two", 4094), ("b", "three", 8)] {
        let result = host.cnm_json(&format!("connect {network} {sandbox}"));
        let port = result["interfaces"][1]["name"].as_str().unwrap();
        let vlans = &host.json(&format!("bridge -j vlan show dev {port}"))[0]["vlans"];
        assert_eq!(vlans, &json!([{"vlan": vlan, "flags": ["PVID", "Egress Untagged"]}]));
    }
    assert!(host.links().iter().any(|link| link.name == "br-ca97811.4094"), "{:?}", host.links());
    one.assert_reaches("10.7.0.3");
    one.assert_reaches("10.7.0.1");
    three.assert_reaches("10.8.0.1");
    // Without VLANs, the bridge would forward frames to this address.
    three.run("ip address add 10.7.0.9/24 dev eth0");
    one.assert_cannot_reach("10.7.0.9");
}

/// The containers use the routes of the VRF, so the uplink must be in the VRF, too.
pub(super) fn vrf() {
    let host = TestHost::new();
    let outside = host.outside();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    host.ip_batch(&[
        "link add blue type vrf table 77",
        "link set blue up",
        "route add unreachable default metric 9999 vrf blue",
    ]);
    host.cnm("network create --subnet 10.7.0.0/24 -o bridge=br0 -o vrf=blue n");
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
    host.cnm(&format!("connect n one --cap {published}"));
    host.cnm("connect n two");
    assert_eq!(host.json("ip -j link show br0")[0]["master"], json!("blue"));
    one.assert_reaches("10.7.0.1");
    one.assert_resolves([127, 0, 0, 11].into(), "two", &[[10, 7, 0, 3].into()]);
    let (_web, server) = (one.echo_on(80), outside.echo());
    one.assert_cannot_reach("198.51.100.2");
    assert!(outside.query_tcp("198.51.100.1:8080").is_none(), "the interface is not in the VRF");

    host.run("ip link set eth0 master blue");
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "198.51.100.1");
    host.cnm("check n one");

    outside.run("ip route add 10.7.0.0/24 via 198.51.100.1");
    assert!(outside.query_tcp("10.7.0.2:80").is_none(), "the network is isolated");
    host.cnm("network rm --force n");
    host.cnm("network create --subnet 10.7.0.0/24 -o vrf=blue -o gatewayModeIPv4=routed n");
    host.cnm(&format!("connect n one --cap {published}"));
    one.assert_reaches("198.51.100.2");
    assert!(outside.query_tcp("10.7.0.2:80").is_some(), "the published port answers at the container's address");
}

pub(super) fn ipvlan() {
    let host = TestHost::new();
    let _outside = host.outside();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    for (mode, flag, is_reached) in [("l2", "private", false), ("l2", "bridge", true), ("l3", "bridge", true)] {
        host.cnm(&format!(
            "network create -d ipvlan -o parent=eth0 -o ipvlan_mode={mode} -o ipvlan_flag={flag} --subnet 198.51.100.0/24 --ip-range 198.51.100.128/25 n"
        ));
        host.cnm("connect n one --ip 198.51.100.130");
        host.cnm("connect n two --ip 198.51.100.131");
        assert_eq!(one.json("ip -j -d link show eth0")[0]["linkinfo"]["info_data"]["mode"], json!(mode));
        assert_reaches_if(is_reached, &one, "198.51.100.131");
        host.cnm("network rm --force n");
    }
}
