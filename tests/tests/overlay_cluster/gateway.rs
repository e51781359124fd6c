//! Each host is the gateway of its containers, with the same address and MAC.

use cnm_tests::cluster::{Cluster, Family};

use super::{assert_all_connected, nat_overlay};

#[test]
fn the_gateway_has_one_address_and_one_mac_on_all_hosts() {
    let cluster = Cluster::with_hosts(3);
    let web = nat_overlay();
    let containers = web.attach_everywhere(&cluster);
    let gateways: Vec<_> = (0..2).map(|family| containers[0].1.gateway(family)).collect();
    let mac = cluster.host(1).link(web.bridge()).mac;
    for (host, (container, result)) in cluster.hosts().zip(&containers) {
        assert_eq!(host.link(web.bridge()).mac, mac, "{}", host.label());
        assert_eq!(host.address_texts(web.bridge()), ["10.1.2.1/24", "fd00:1:2::1/64"], "{}", host.label());
        for (family, gateway) in gateways.iter().enumerate() {
            assert_eq!(result.gateway(family), *gateway);
            container.assert_reaches(gateway);
            assert_eq!(container.neighbour(&gateway.to_string()).as_ref(), Some(&mac), "{}", container.name());
        }
    }
}

#[test]
fn containers_use_the_gateway_of_their_own_host() {
    let cluster = Cluster::with_hosts(2);
    let web = nat_overlay();
    let containers = web.attach_everywhere(&cluster);
    assert_all_connected(&containers);
    let outside = cluster.outside().echo();
    let mut capture = cluster.router().capture();
    for (host, (container, _)) in cluster.hosts().zip(&containers) {
        for family in Family::ALL {
            assert_eq!(container.source_address_at(cluster.outside_address(family), &outside), host.address(family, 0));
        }
    }
    // Packets to the gateway are not sent to other hosts.
    let gateways: Vec<_> = (0..2).map(|family| containers[0].1.gateway(family)).collect();
    let to_gateway: Vec<_> = capture
        .frames()
        .iter()
        .filter_map(|frame| frame.vxlan(web.port()))
        .filter(|packet| packet.inner.addresses().is_some_and(|(_, target)| gateways.contains(&target)))
        .collect();
    assert_eq!(to_gateway, [], "packets to the gateway in tunnels");
}

#[test]
fn a_moved_container_can_keep_its_neighbour_entry_of_the_gateway() {
    let cluster = Cluster::with_hosts(2);
    let web = nat_overlay();
    let (one, two) = (cluster.host(1), cluster.host(2));
    let (first, result) = web.attach(&cluster, one);
    let outside = cluster.outside().echo();
    let outside_address = cluster.outside_address(Family::V4);
    assert_eq!(first.source_address_at(outside_address, &outside), one.address(Family::V4, 0));
    let gateway = result.gateway(0);
    let mac = first.neighbour(&gateway.to_string()).expect("the gateway was used");
    one.del(&web.conf(&cluster, one).prev_result(&result), &first).succeeds_silently();
    // A container with the same address and neighbour entry on another host.
    let conf = web.conf_with_address(&cluster, two, result.ip());
    let (moved, _) = two.attach(&conf, "moved");
    moved.run(&format!("ip neigh replace {gateway} lladdr {mac} dev eth0 nud permanent"));
    assert_eq!(moved.source_address_at(outside_address, &outside), two.address(Family::V4, 0));
}
