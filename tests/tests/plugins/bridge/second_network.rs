//! The default route of a container's second network, where it replaces the gateway of the first one.

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::{Value, json};

/// `CNI_ARGS` of containerd and CRI-O.
pub(crate) const KUBERNETES: &str = "IgnoreUnknown=1;K8S_POD_NAME=web;K8S_POD_UID=7f3a";

pub(crate) fn first_network() -> Conf {
    crate::bridge::dual_stack_network().with("isDefaultGateway", true)
}

/// Returns a network of the plugin `kind` without routes. Its gateways are 10.7.0.1 and `fd00:7::1`.
pub(crate) fn second_network(kind: &str) -> Conf {
    Conf::new(kind, "second").subnet("10.7.0.0/24").subnet("fd00:7::/64")
}

/// Default routes that name the gateways of [`second_network`].
pub(crate) fn routes_with_gateways() -> Value {
    json!([{ "dst": "0.0.0.0/0", "gw": "10.7.0.1" }, { "dst": "::/0", "gw": "fd00:7::1" }])
}

/// Returns the interfaces by which a sandbox sends IPv4 and IPv6 packets to other networks. IPv6 routes with the same
/// metric share the traffic.
pub(crate) fn exits(sandbox: &Sandbox) -> [String; 2] {
    ["198.51.100.1", "2001:db8::1"].map(|destination| {
        let route = sandbox.run(&format!("ip route get fibmatch {destination}"));
        let mut devices: Vec<&str> = route.split(" dev ").skip(1).filter_map(|rest| rest.split(' ').next()).collect();
        devices.sort_unstable();
        devices.join(" ")
    })
}

#[test]
fn the_route_takes_the_traffic_if_it_names_its_gateway_or_the_runtime_is_kubernetes() {
    let host = Host::new();
    host.run("ip link add up0 up type veth peer name up1");
    host.run("ip link set up1 up");
    let bridge = |name: &str| second_network("bridge").with("bridge", name);
    let macvlan = second_network("macvlan").with("master", "up0");
    let cases = [
        (bridge("br-lan").ipam("routes", routes_with_gateways()), ""),
        (bridge("br-gateway").with("isDefaultGateway", true), KUBERNETES),
        (macvlan.clone().ipam("routes", routes_with_gateways()), ""),
        (macvlan.routes(&["0.0.0.0/0", "::/0"]), KUBERNETES),
    ];

    let (one, result) = host.attach(&first_network(), "one");
    for (conf, args) in cases {
        let second = host.call("ADD", &conf, &one).ifname("net1").args(args).run().succeeds();
        assert_eq!(exits(&one), ["net1", "eth0 net1"], "{conf:?}");

        host.call("DEL", &conf.prev_result(&second), &one).ifname("net1").args(args).run().succeeds_silently();
        assert_eq!(exits(&one), ["eth0", "eth0"]);
        one.assert_reaches(result.gateway(0));
    }
}
