//! The default route of a container's second network: when the first one stays the gateway, CHECK and REPAIR.

use cnm_tests::{Conf, Host};

use crate::bridge::second_network::{KUBERNETES, exits, first_network, routes_with_gateways, second_network};

fn second_bridge() -> Conf {
    second_network("bridge").with("bridge", "br-second").with("isDefaultGateway", true)
}

#[test]
fn the_first_network_stays_the_gateway_outside_of_kubernetes() {
    let host = Host::new();
    let (one, _) = host.attach(&first_network(), "one");
    let podman = "IgnoreUnknown=1;K8S_POD_NAME=web";
    let nerdctl = "IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=web";
    for args in ["", podman, nerdctl, "IgnoreUnknown=1;K8S_POD_UID="] {
        for conf in [second_bridge(), second_network("ptp").routes(&["0.0.0.0/0", "::/0"])] {
            // The previous round's bridge still has the gateway address.
            let _ = host.try_run("ip link del br-second");
            host.call("ADD", &conf, &one).ifname("net1").args(args).run().succeeds();
            assert_eq!(exits(&one), ["eth0", "eth0"], "{args} {conf:?}");
            host.call("DEL", &conf, &one).ifname("net1").args(args).run().succeeds_silently();
        }
    }
}

#[test]
fn repair_restores_the_order_of_add() {
    let replaced = ["net1", "eth0 net1"];
    for (second, args, expected) in [
        (second_bridge().ipam("routes", routes_with_gateways()), "", replaced),
        (second_bridge(), KUBERNETES, replaced),
        (second_bridge(), "", ["eth0", "eth0"]),
    ] {
        let host = Host::new();
        let one = host.sandbox("one");
        let attachments = [(first_network(), "eth0"), (second, "net1")].map(|(conf, ifname)| {
            let result = host.call("ADD", &conf, &one).ifname(ifname).args(args).run().succeeds();
            (conf.prev_result(&result), ifname, result)
        });

        for (conf, ifname, result) in &attachments {
            let call = |verb| host.call(verb, conf, &one).ifname(ifname).args(args).run();
            call("CHECK").succeeds_silently();
            for ip in result["ips"].as_array().unwrap() {
                one.run(&format!("ip route del default via {} dev {ifname}", ip["gateway"].as_str().unwrap()));
            }
            call("CHECK").fails_with(100, &["route 0.0.0.0/0", "is missing"]);

            call("REPAIR").succeeds_silently();
            call("CHECK").succeeds_silently();
            assert_eq!(exits(&one), expected, "{ifname} {args}");
        }
    }
}

/// 0.1.0 always puts a second network's default route after the first network's default route.
#[test]
fn check_and_repair_leave_a_route_behind_the_first_network_alone() {
    let host = Host::new();
    let (one, _) = host.attach(&first_network(), "one");
    let result = host.call("ADD", &second_bridge(), &one).ifname("net1").run().succeeds();
    let before = host.snapshot();

    for verb in ["CHECK", "REPAIR"] {
        let conf = second_bridge().prev_result(&result);
        host.call(verb, &conf, &one).ifname("net1").args(KUBERNETES).run().succeeds_silently();
    }
    host.assert_unchanged(&before);
}
