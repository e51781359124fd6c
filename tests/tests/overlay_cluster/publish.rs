//! Masquerading and published ports on the hosts of an overlay.

use std::net::{IpAddr, SocketAddr};

use cnm_tests::cluster::{Cluster, Family};
use cnm_tests::{Capture, Conf, Frame, Namespace};
use serde_json::{Value, json};

use super::underlay::{assert_tunnel_addresses, disable_checksum_offload, vxlan_packets};
use super::{assert_all_connected, nat_overlay};

/// Checks that no packet with an overlay address was captured outside tunnels.
#[track_caller]
fn assert_only_in_tunnels(capture: &mut Capture) {
    let overlay: [ipnet::IpNet; 2] = ["10.1.2.0/24", "fd00:1:2::/64"].map(|subnet| subnet.parse().expect("a subnet"));
    let bare = |frame: &&Frame| {
        frame.addresses().is_some_and(|(source, target)| {
            overlay.iter().any(|subnet| subnet.contains(&source) || subnet.contains(&target))
        })
    };
    let frames: Vec<Frame> = capture.frames().iter().filter(bare).cloned().collect();
    assert_eq!(frames, [], "packets of the overlay outside tunnels");
}

#[test]
fn only_connections_to_the_outside_are_masqueraded() {
    for underlay in Family::ALL {
        let cluster = Cluster::with_hosts(3);
        disable_checksum_offload(&cluster);
        let web = nat_overlay().underlay(underlay);
        let mut capture = cluster.router().capture();
        let containers = web.attach_everywhere(&cluster);
        let outside = cluster.outside().echo();
        // Between containers there is no NAT.
        assert_all_connected(&containers);
        for (host, (container, _)) in cluster.hosts().zip(&containers) {
            // The outside sees the address of the container's host.
            for family in Family::ALL {
                let seen = container.source_address_at(cluster.outside_address(family), &outside);
                assert_eq!(seen, host.address(family, 0), "{} over {underlay}", container.name());
            }
        }
        assert_all_connected(&containers);
        assert_tunnel_addresses(&cluster, underlay, &vxlan_packets(&mut capture, web.port()));
        assert_only_in_tunnels(&mut capture);
    }
}

#[test]
fn tunnels_work_on_hosts_that_masquerade_everything() {
    for underlay in Family::ALL {
        let cluster = Cluster::with_hosts(3);
        disable_checksum_offload(&cluster);
        for host in cluster.hosts() {
            // The rule matches the tunnels' packets, too.
            host.write_file(
                "/run/all.nft",
                "table inet admin { chain out { type nat hook postrouting priority 100; oifname \"eth0\" masquerade; }; }",
            );
            host.run("nft -f /run/all.nft");
        }
        let web = nat_overlay().underlay(underlay);
        let mut capture = cluster.router().capture();
        let containers = web.attach_everywhere(&cluster);
        assert_all_connected(&containers);
        let outside = cluster.outside().echo();
        for (host, (container, _)) in cluster.hosts().zip(&containers) {
            let seen = container.source_address_at(cluster.outside_address(Family::V4), &outside);
            assert_eq!(seen, host.address(Family::V4, 0), "{} over {underlay}", container.name());
        }
        assert_tunnel_addresses(&cluster, underlay, &vxlan_packets(&mut capture, web.port()));
        assert_only_in_tunnels(&mut capture);
    }
}

/// The published port of the host, and the container's port.
const PUBLISHED: u16 = 8080;
const SERVED: u16 = 80;

#[test]
fn published_ports_lead_to_the_container_on_the_same_host() {
    for underlay in Family::ALL {
        let cluster = Cluster::with_hosts(3);
        disable_checksum_offload(&cluster);
        let web = nat_overlay().underlay(underlay);
        let mut capture = cluster.router().capture();
        let containers = web.attach_everywhere(&cluster);
        let portmap = Conf::new("portmap", web.name())
            .with("capabilities", json!({ "portMappings": true }))
            .with("runtimeConfig", json!({ "portMappings": [mapping("tcp"), mapping("udp")] }));
        let mut servers = Vec::new();
        for (host, (container, result)) in cluster.hosts().zip(&containers).take(2) {
            host.add(&portmap.clone().prev_result(result), container).succeeds();
            servers.push(container.echo_on(SERVED));
        }
        for family in Family::ALL {
            let [one, two] = [1, 2].map(|number| SocketAddr::new(cluster.host(number).address(family, 0), PUBLISHED));
            let outside_address = cluster.outside_address(family);
            // The outside's address is not changed.
            assert_source_address(cluster.outside(), one, outside_address);
            assert_source_address(cluster.outside(), two, outside_address);
            // A connection from a container of another host is masqueraded, because it leaves the overlay.
            assert_source_address(&containers[2].0, one, cluster.host(3).address(family, 0));
            assert_source_address(&containers[0].0, two, cluster.host(1).address(family, 0));
            // Another host reaches the port. A host without published ports does not answer.
            assert_source_address(cluster.host(3), one, cluster.host(3).address(family, 0));
            let unpublished = SocketAddr::new(cluster.host(3).address(family, 0), PUBLISHED);
            assert_eq!(cluster.outside().query_tcp(unpublished), None);
            // In the overlay the container is reached directly, without NAT.
            let (target, own) = (&containers[0].1, &containers[1].1);
            let place = usize::from(family == Family::V6);
            let direct = SocketAddr::new(target.addresses()[place].addr(), SERVED);
            assert_source_address(&containers[1].0, direct, own.addresses()[place].addr());
        }
        drop(servers);
        assert_all_connected(&containers);
        assert_tunnel_addresses(&cluster, underlay, &vxlan_packets(&mut capture, web.port()));
        assert_only_in_tunnels(&mut capture);
        for (host, (container, result)) in cluster.hosts().zip(&containers).take(2) {
            host.del(&portmap.clone().prev_result(result), container).succeeds_silently();
        }
        let deleted = SocketAddr::new(cluster.host(1).address(Family::V4, 0), PUBLISHED);
        assert_eq!(cluster.outside().query_tcp(deleted), None);
    }
}

fn mapping(protocol: &str) -> Value {
    json!({ "hostPort": PUBLISHED, "containerPort": SERVED, "protocol": protocol })
}

/// Checks that a server sees this source address by TCP and UDP.
#[track_caller]
fn assert_source_address(from: &Namespace, server: SocketAddr, source: IpAddr) {
    from.assert_reaches(server.ip());
    assert_eq!(from.query_tcp(server), Some(source), "{} to {server} by TCP", from.label());
    assert_eq!(from.query_udp(server), Some(source), "{} to {server} by UDP", from.label());
}
