//! Containers on all hosts reach each other.

use cnm_tests::cluster::{Cluster, Family, MOST_HOSTS, Overlay, Plan};
use serde_json::json;

use super::{assert_all_connected, nat_overlay};

fn blue() -> Overlay {
    Overlay::new("blue", 200).subnet("10.1.3.0/24").subnet("fd00:1:3::/64")
}

#[test]
fn two_overlays_on_five_hosts_work_over_ipv4() {
    let cluster = Cluster::with_hosts(5);
    let (web, blue) = (nat_overlay().attach_everywhere(&cluster), blue().attach_everywhere(&cluster));
    assert_all_connected(&web);
    assert_all_connected(&blue);
}

#[test]
fn two_overlays_on_five_hosts_work_over_ipv6() {
    let cluster = Cluster::with_hosts(5);
    let web = nat_overlay().underlay(Family::V6).attach_everywhere(&cluster);
    let blue = blue().underlay(Family::V6).attach_everywhere(&cluster);
    assert_all_connected(&web);
    assert_all_connected(&blue);
}

#[test]
fn an_overlay_works_with_25_hosts() {
    let cluster = Cluster::with_hosts(MOST_HOSTS);
    let containers = nat_overlay().attach_everywhere(&cluster);
    let (last, source) = containers.last().expect("25 containers");
    let echo = last.echo();
    for (container, result) in containers.iter().filter(|(container, _)| container.id() != last.id()) {
        assert_eq!(container.source_address_at(source.ip(), &echo), result.ip());
        last.assert_reaches(result.ip());
    }
}

#[test]
fn an_overlay_works_with_a_multicast_group() {
    for (family, group) in [(Family::V4, "239.1.1.1"), (Family::V6, "ff05::100")] {
        let cluster = Cluster::build(Plan::hosts(3).switched());
        let web = nat_overlay().underlay(family);
        let containers: Vec<_> = cluster
            .hosts()
            .map(|host| {
                let conf =
                    web.conf(&cluster, host).without("peers").with("group", group).with("underlay", host.uplink(0));
                host.attach(&conf, &format!("web{}", host.number()))
            })
            .collect();
        assert_all_connected(&containers);
    }
}

#[test]
fn with_fdb_and_neighbours_nothing_is_flooded() {
    let cluster = Cluster::with_hosts(3);
    let web = super::web().subnet("fd00:1:2::/64");
    // The containers' MAC addresses are configured: 02:00:00:00:00:<host>.
    let mac = |number: usize| format!("02:00:00:00:00:{number:02x}");
    let ips = |number: usize| [format!("10.1.2.{}", 8 * number), format!("fd00:1:2::{:x}", 8 * number)];
    let fdb: Vec<_> =
        (1..=3).map(|number| json!({ "mac": mac(number), "vtep": cluster.host(number).vtep(Family::V4) })).collect();
    let neighbours: Vec<_> =
        (1..=3).flat_map(|number| ips(number).map(|ip| json!({ "ip": ip, "mac": mac(number) }))).collect();
    let mut capture = cluster.router().capture();
    let containers: Vec<_> = cluster
        .hosts()
        .map(|host| {
            let conf = web.conf(&cluster, host).without("peers").with("fdb", fdb.clone());
            let conf =
                conf.with("neighbours", neighbours.clone()).with("runtimeConfig", json!({ "mac": mac(host.number()) }));
            host.attach(&conf, &format!("web{}", host.number()))
        })
        .collect();
    for (container, result) in &containers {
        assert_eq!(
            result.mac("eth0"),
            Some(mac(container.name().trim_start_matches("web").parse().expect("a number")))
        );
    }
    assert_all_connected(&containers);
    let broadcast = |frame: &cnm_tests::Frame| {
        frame.vxlan(web.port()).is_some_and(|packet| packet.inner.bytes.first().is_some_and(|byte| byte & 1 == 1))
    };
    let flooded: Vec<_> = capture.frames().iter().filter(|frame| broadcast(frame)).cloned().collect();
    assert_eq!(flooded, [], "the hosts answer ARP requests and neighbour solicitations");
}
