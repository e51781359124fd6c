//! The mode `wireguard`, which needs its kernel module, and a kernel that lacks a module.

use std::net::UdpSocket;

use cnm_tests::{Feature, Host, Lan, eventually, require_features};
use pod_routes::Mode::{Vxlan, Wireguard};
use pod_routes::{Nodes, Router, Settings};

use crate::clear_text::{assert_nothing_leaks, leaks};
use crate::cluster::{Cluster, node};

#[test]
fn wireguard_encrypts_all_packets_of_pods_or_drops_them() {
    require_features(&[Feature::WireGuard]);
    let mut cluster = Cluster::new(&[Wireguard, Wireguard]);
    let mut capture = cluster.lan.switch.capture();
    cluster.assert_connected();
    let [one, two] = &cluster.machines[..] else { panic!() };
    one.pod.assert_transfers_to(&two.pod, two.addresses(2)[1], 100_000);
    cluster.machines[0].assert_settled();

    cluster.machines[0].host.run("ip link delete wgpods");
    cluster.machines[0].pod.assert_cannot_reach("10.244.2.2");
    cluster.machines[0].synchronize();
    cluster.advertise();
    cluster.assert_connected();

    let other = pod_routes::Advertisement { mode: Vxlan, ..Default::default() };
    cluster.nodes.get_mut("node2").unwrap().advertisement = Some(other);
    let machine = &mut cluster.machines[0];
    machine.update("node2", cluster.nodes.remove("node2"));
    let problems = machine.synchronize();
    assert_eq!(problems[0].severity, model::Severity::Error);
    assert!(problems[0].msg.contains("has the mode vxlan"));
    machine.pod.assert_cannot_reach("10.244.2.2");

    let targets = Vec::from_iter(capture.frames().iter().filter_map(|frame| Some(frame.addresses()?.1.to_string())));
    assert!(targets.contains(&"10.1.2.102".into()) && !targets.iter().any(|to| to.contains("244")), "{targets:?}");
    assert!(capture.frames().iter().all(|frame| frame.vxlan(4789).is_none()));
}

#[test]
fn wireguard_reaches_a_node_behind_nat_at_its_own_port() {
    require_features(&[Feature::WireGuard]);
    let mut cluster = crate::tunnel_endpoints::cluster_with_nat(Wireguard);
    let settings = pod_routes::Settings { mode: Wireguard, wireguard_port: Some(51820), ..Default::default() };
    cluster.machines[1].restart(settings);
    cluster.advertise();
    cluster.assert_connected();
    assert!(cluster.machines[1].host.run("ss -uln").contains(":51820"));
}

#[test]
fn wireguard_sends_no_clear_text_without_a_route_to_a_node() {
    require_features(&[Feature::WireGuard]);
    assert_nothing_leaks(Wireguard);
}

#[test]
fn wireguard_drops_packets_of_pods_that_bypass_the_tunnel() {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::new(&[Wireguard, Wireguard]);
    let (machine, station) = (&cluster.machines[0], &cluster.lan.station);
    machine.host.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
    machine.host.set_sysctl("net/ipv4/conf/eth0/rp_filter", "0");
    machine.host.ip_batch(&["route add 10.244.2.2 via 10.1.2.1", "route add fd00:244:0:2::2 via fd00:1:2::1"]);
    station.ip_batch(&["route add 10.244.1.2 via 10.1.2.101", "route add fd00:244:0:1::2 via fd00:1:2::101"]);
    station.set_sysctl("net/ipv6/ip_nonlocal_bind", "1");
    station.ip_batch(&["address add 10.244.1.7 dev lo", "address add 10.244.2.7 dev lo"]);

    let arrives = |source: &str| {
        let pod = machine.addresses(2)[usize::from(source.contains(':'))];
        station.assert_reaches(pod);
        let mut capture = machine.pod.capture();
        station.enter(|| UdpSocket::bind((source, 0)).unwrap().send_to(b"forged", (pod, 9)).unwrap());
        // The ping takes the same path, so the datagram has arrived when the ping ends.
        station.assert_reaches(pod);
        capture.frames().iter().any(|frame| frame.bytes.ends_with(b"forged"))
    };
    let sources = ["10.244.1.7", "10.244.2.7", "fd00:244:0:1::7", "fd00:244:0:2::7"];
    assert_eq!(sources.map(arrives), [false; 4]);
    assert_eq!(leaks(&cluster.lan, &machine.pod, 2), [false; 2]);

    // Without cnm's rules, the captures must show the packets.
    machine.host.run("nft delete table inet cnm-pods");
    assert_eq!(sources.map(arrives), [true; 4]);
    assert_eq!(leaks(&cluster.lan, &machine.pod, 2), [true; 2]);
}

/// This test removes modules from the kernel of the virtual machine, which runs one test at a time.
#[test]
fn a_missing_kernel_module_is_named() {
    const MODPROBE_SETTINGS: &str = "/etc/modprobe.d/cnm-test.conf";
    for module in ["nft_fib_inet", "nft_masq", "vxlan"] {
        let lan_host = Host::new();
        let lan = Lan::new(&lan_host);
        let host = Host::new();
        lan.connect(&host, 101);
        // The rules and links of earlier tests disappear a moment after them.
        eventually("the module is unused", || {
            let removed = host.try_run(&format!("modprobe --remove {module}"));
            if removed.status.success() { Ok(()) } else { Err(removed.error_text()) }
        });
        let settings = Settings { node: "node1".into(), ..Settings::default() };
        let nodes = Nodes::from([("node1".to_owned(), node(1, false))]);
        let mut router = host.enter(|| Router::new(settings, nodes)).unwrap();

        std::fs::write(MODPROBE_SETTINGS, format!("install {module} /bin/false\n")).unwrap();
        let outcome = host.enter(|| router.synchronize());
        std::fs::remove_file(MODPROBE_SETTINGS).unwrap();

        let error = format!("{:#}", outcome.unwrap_err());
        assert!(error.contains(&format!("modprobe {module}")), "{error}");
        host.enter(|| router.synchronize()).unwrap();
    }
}
