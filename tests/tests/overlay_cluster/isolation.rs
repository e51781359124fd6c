//! Overlays are separated from each other.

use cnm_tests::cluster::{Cluster, Family, Overlay};

use super::{assert_all_connected, assert_no_connection, nat_overlay, servers, web, with_servers};

#[test]
fn containers_do_not_reach_another_overlay() {
    let cluster = Cluster::with_hosts(3);
    let red = nat_overlay().attach_everywhere(&cluster);
    let blue = Overlay::new("blue", 200).subnet("10.1.3.0/24").subnet("fd00:1:3::/64").with_nat();
    let blue = blue.attach_everywhere(&cluster);
    assert_all_connected(&red);
    assert_all_connected(&blue);
    let (in_red, in_blue) = (servers(&red), servers(&blue));
    assert_no_connection(&red, &with_servers(&blue, &in_blue));
    assert_no_connection(&blue, &with_servers(&red, &in_red));
}

#[test]
fn two_overlays_can_have_the_same_subnet() {
    let cluster = Cluster::with_hosts(3);
    let (red, blue) = (web(), Overlay::new("blue", 200).subnet("10.1.2.0/24"));
    // h1 is a host of both overlays, h2 only of red and h3 only of blue.
    let (one, two, three) = (cluster.host(1), cluster.host(2), cluster.host(3));
    let (red1, red2) = (red.attach(&cluster, one), red.attach(&cluster, two));
    let (blue1, blue3) = (blue.attach(&cluster, one), blue.attach(&cluster, three));
    assert_eq!(red1.1.ip(), blue1.1.ip());
    let (in_red2, in_blue3) = (red2.0.echo(), blue3.0.echo());
    assert_eq!(red1.0.source_address_at(red2.1.ip(), &in_red2), red1.1.ip());
    assert_eq!(blue1.0.source_address_at(blue3.1.ip(), &in_blue3), blue1.1.ip());
    let (red2_ip, blue3_ip) = (red2.1.ip(), blue3.1.ip());
    assert_no_connection(&[red1, red2], &[(blue3_ip, &in_blue3)]);
    assert_no_connection(&[blue1, blue3], &[(red2_ip, &in_red2)]);
}

#[test]
fn the_same_address_in_two_overlays_leads_to_different_containers() {
    let cluster = Cluster::with_hosts(2);
    let (red, blue) = (web(), Overlay::new("blue", 200).subnet("10.1.2.0/24"));
    let (red, blue) = (red.attach_everywhere(&cluster), blue.attach_everywhere(&cluster));
    let address = red[1].1.ip();
    assert_eq!(address, blue[1].1.ip());
    // Only the container in red has a server.
    let echo = red[1].0.echo();
    assert_eq!(red[0].0.source_address_at(address, &echo), red[0].1.ip());
    blue[0].0.assert_reaches(address);
    assert_eq!(blue[0].0.query_tcp((address, echo.port())), None);
    assert_eq!(blue[0].0.query_udp((address, echo.port())), None);
}

#[test]
fn an_internal_overlay_cannot_reach_the_outside_and_is_not_reachable() {
    let cluster = Cluster::with_hosts(2);
    let web = web().with("isGateway", true).with("internal", true);
    let containers = web.attach_everywhere(&cluster);
    assert_all_connected(&containers);
    let outside = cluster.outside().echo();
    let outside_address = cluster.outside_address(Family::V4);
    for (container, _) in &containers {
        container.try_run(&format!("ip route replace default via {}", containers[0].1.gateway(0)));
    }
    assert_no_connection(&containers, &[(outside_address, &outside)]);
    // The overlay stays unreachable even with a route through h2 and forwarding enabled there.
    let inside = containers[1].0.echo();
    let router = cluster.router();
    router.run(&format!("ip route add 10.1.2.0/24 via {}", cluster.host(2).address(Family::V4, 0)));
    cluster.host(2).set_sysctl("net/ipv4/ip_forward", "1");
    router.assert_cannot_reach(containers[1].1.ip());
    assert_eq!(router.query_tcp((containers[1].1.ip(), inside.port())), None);
}
