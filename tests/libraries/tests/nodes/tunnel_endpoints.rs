//! The addresses and UDP ports that operators set for tunnels.

use model::Severity;
use pod_routes::Mode::{Direct, Vxlan};
use pod_routes::{Mode, Settings};

use crate::cluster::{Cluster, Machine};

/// Returns two nodes that reach each other only through the LAN's router, which translates node2 to 203.0.113.2.
pub(crate) fn cluster_with_nat(mode: Mode) -> Cluster {
    let mut cluster = Cluster::new(&[mode, mode]);
    let router = &cluster.lan.router;
    router.set_sysctl("net/ipv4/ip_forward", "1");
    router.set_sysctl("net/ipv4/conf/all/send_redirects", "0");
    router.set_sysctl("net/ipv4/conf/eth0/send_redirects", "0");
    router.run("iptables -t nat -A PREROUTING -d 203.0.113.2 -j DNAT --to-destination 10.1.2.102");
    router.run("iptables -t nat -A POSTROUTING -s 10.1.2.102 -j SNAT --to-source 203.0.113.2");
    cluster.machines[0].host.run("ip route add blackhole 10.1.2.102");
    cluster.machines[1].host.run("ip route add 10.1.2.101 via 10.1.2.1");

    cluster.nodes.get_mut("node2").unwrap().tunnel_address = Some("203.0.113.2".into());
    cluster.advertise();
    // The annotation has changed what node2 advertises.
    cluster.advertise();
    cluster
}

#[test]
fn a_node_behind_nat_is_reached_at_its_annotated_address() {
    let mut cluster = cluster_with_nat(Direct);
    cluster.assert_connected();
    cluster.machines.iter_mut().for_each(Machine::assert_settled);
}

#[test]
fn a_node_sends_from_its_annotated_address_and_reports_an_invalid_one() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    cluster.machines[1].host.run("ip address add 10.1.2.77/24 dev eth0");
    for (value, source, problems) in [("10.1.2.77", "10.1.2.77", 0), ("gateway", "10.1.2.102", 1)] {
        cluster.nodes.get_mut("node2").unwrap().tunnel_address = Some(value.into());
        cluster.advertise();
        cluster.assert_connected();
        assert!(cluster.machines[1].host.run("ip -details link show vxpods").contains(source));
        assert_eq!(cluster.machines[1].synchronize().len(), problems);
    }
}

#[test]
fn the_vxlan_port_changes_node_by_node() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    for machine in &mut cluster.machines {
        let problems = machine.restart(Settings { vxlan_port: Some(8472), ..Settings::default() });
        assert_eq!(problems[0].severity, Severity::Error);
        assert!(problems[0].msg.contains("VXLAN port 4789, but this node has 8472"));
    }
    cluster.advertise();

    let mut capture = cluster.lan.switch.capture();
    cluster.assert_connected();
    capture.wait_for("VXLAN to the new port", |frame| frame.vxlan(8472).is_some());
    assert!(cluster.machines[0].host.run("nft list table inet cnm-pods").contains("dport 8472"));
}
