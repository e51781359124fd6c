//! Packets for pods never appear in the LAN outside of a tunnel.

use std::net::UdpSocket;

use cnm_tests::{Host, Lan, Namespace};
use pod_routes::{Mode, Router, Settings};

use crate::cluster::{Cluster, node, start_pod};

const SUBNETS_FILE: &str = "/var/lib/cni/cnm-pod-subnets";

/// Sends datagrams to a pod of the node `number`. Returns for IPv4 and IPv6 whether the switch sees the pod's address.
pub(crate) fn leaks(lan: &Lan, sender: &Namespace, number: u8) -> [bool; 2] {
    let mut capture = lan.switch.capture();
    let ipv4 = ("0.0.0.0:0", format!("10.244.{number}.2"), "198.51.100.2");
    let ipv6 = ("[::]:0", format!("fd00:244:0:{number}::2"), "2001:db8:51::2");
    [ipv4, ipv6].map(|(local, pod, outside)| {
        // The second datagram takes the default route, so it arrives after a leaked first datagram.
        for to in [&pod, outside] {
            sender.enter(|| UdpSocket::bind(local).unwrap().send_to(b"secret", (to, 9)).unwrap());
        }
        capture.wait_for(outside, |frame| frame.addresses().is_some_and(|(_, to)| to.to_string() == outside));
        capture.frames().iter().any(|frame| frame.addresses().is_some_and(|(_, to)| to.to_string() == pod))
    })
}

/// Takes a node through all situations in which it has no route to another node's pods.
pub(crate) fn assert_nothing_leaks(mode: Mode) {
    let mut cluster = Cluster::new(&[mode, mode]);
    let (lan, machine) = (&cluster.lan, &mut cluster.machines[0]);
    let settings = Settings { node: "node1".into(), mode, ..Settings::default() };
    assert_eq!(leaks(lan, &machine.pod, 9), [true; 2], "an address outside of the cluster");

    assert!(!machine.update("node9", Some(node(9, false))));
    machine.synchronize();
    assert_eq!(leaks(lan, &machine.pod, 9), [false; 2], "a node without an annotation");

    machine.update("node2", None);
    machine.update("node9", None);
    machine.restart(settings.clone());
    machine.assert_settled();
    machine.host.run("nft flush ruleset");
    for number in [2, 9] {
        assert_eq!(leaks(lan, &machine.pod, number), [false; 2], "a deleted node, without a firewall");
    }

    let saved_subnets = machine.host.run(&format!("cat {SUBNETS_FILE}"));
    let rebooted = Host::new();
    rebooted.write_file(SUBNETS_FILE, &saved_subnets);
    lan.connect(&rebooted, 111);
    rebooted.ip_batch(&["route add default via 10.1.2.1", "route add default via fd00:1:2::1"]);
    let pod = start_pod(&rebooted, &machine.router, "early");
    assert_eq!(leaks(lan, &pod, 2), [false; 2], "a pod that starts before the daemon");

    let nodes = machine.router.nodes().clone();
    machine.host.enter(pod_routes::remove).unwrap();
    machine.host.write_file(SUBNETS_FILE, &saved_subnets);
    machine.router = machine.host.enter(|| Router::new(settings, nodes)).unwrap();
    machine.synchronize();
    assert_eq!(leaks(lan, &machine.pod, 9), [false; 2], "a deleted node that only the file knows");
}

#[test]
fn packets_for_pods_never_take_the_default_route() {
    assert_nothing_leaks(Mode::Vxlan);
}
