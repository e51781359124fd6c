//! VXLAN packets in the underlay: addresses, port and checksums.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm_tests::cluster::{Cluster, Family, Overlay, Plan};
use cnm_tests::{Capture, Checksum, VxlanPacket};

use super::{assert_all_connected, nat_overlay};

/// Returns the VXLAN packets to this UDP port that were captured.
pub(super) fn vxlan_packets(capture: &mut Capture, port: u16) -> Vec<VxlanPacket> {
    capture.frames().iter().filter_map(|frame| frame.vxlan(port)).collect()
}

/// Disables checksum offloading on all hosts, so that captured packets have their checksums.
#[track_caller]
pub(super) fn disable_checksum_offload(cluster: &Cluster) {
    for host in cluster.hosts() {
        for cable in 0..cluster.plan().cables() {
            host.run(&format!("ethtool -K eth{cable} tx off"));
        }
    }
}

/// Checks that all packets are sent between tunnel addresses of the cluster, with valid checksums.
#[track_caller]
pub(super) fn assert_tunnel_addresses(cluster: &Cluster, family: Family, packets: &[VxlanPacket]) {
    assert!(!packets.is_empty(), "no VXLAN packet was captured");
    let vteps: BTreeSet<IpAddr> = cluster.hosts().map(|host| host.vtep(family)).collect();
    for packet in packets {
        assert!(vteps.contains(&packet.source) && vteps.contains(&packet.target), "{packet:?}");
        match packet.checksum {
            Checksum::Valid => {}
            // RFC 7348 allows packets without a UDP checksum, but Linux drops them over IPv6.
            Checksum::Absent if family == Family::V4 => {}
            _ => panic!("an invalid checksum: {packet:?}"),
        }
    }
}

#[track_caller]
fn assert_source_is_loopback_address(family: Family) {
    let cluster = Cluster::build(Plan::hosts(3).two_cables().loopback());
    disable_checksum_offload(&cluster);
    let web = nat_overlay().underlay(family);
    let mut capture = cluster.router().capture();
    let containers = web.attach_everywhere(&cluster);
    assert_all_connected(&containers);
    assert_tunnel_addresses(&cluster, family, &vxlan_packets(&mut capture, web.port()));

    // VXLAN caches its route to each host, so further flows need not take the other cable. Leave only one at a time.
    for unplugged in 0..2 {
        cluster.unplug(1, unplugged);
        let mut capture = cluster.router().capture();
        containers[0].0.assert_reaches(containers[1].1.ip());
        containers[2].0.assert_reaches(containers[0].1.ip());
        assert_tunnel_addresses(&cluster, family, &vxlan_packets(&mut capture, web.port()));
        cluster.plug(1, unplugged);
    }
}

#[test]
fn the_source_is_the_tunnel_address_on_lo_over_ipv4() {
    assert_source_is_loopback_address(Family::V4);
}

#[test]
fn the_source_is_the_tunnel_address_on_lo_over_ipv6() {
    assert_source_is_loopback_address(Family::V6);
}

#[test]
fn the_udp_port_can_be_configured() {
    for family in Family::ALL {
        let cluster = Cluster::with_hosts(2);
        disable_checksum_offload(&cluster);
        let web = Overlay::new("web", 100).subnet("10.1.2.0/24").underlay(family).with_port(8472);
        let mut capture = cluster.router().capture();
        let containers = web.attach_everywhere(&cluster);
        assert_all_connected(&containers);
        let packets = vxlan_packets(&mut capture, 8472);
        assert_tunnel_addresses(&cluster, family, &packets);
        assert!(packets.iter().all(|packet| packet.vni == 100));
        assert_eq!(vxlan_packets(&mut capture, 4789), []);
    }
}
