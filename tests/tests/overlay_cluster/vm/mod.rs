//! Packet loss and delay, an underlay in a VLAN, and encrypted networks.

mod encrypted;
mod mixed;
mod nat;
mod released;

use std::net::IpAddr;

use cnm_tests::cluster::{Cluster, Family, Node, Overlay, Plan};
use cnm_tests::{EchoServer, Feature, Sandbox, eventually, require_features};

use super::{assert_all_connected, nat_overlay};

/// The netem parameters of each host's cable.
const BAD_LINE: &str = "loss 1% delay 50ms";

/// Checks that a server sees this source address. Because packets are lost, connections are attempted several times.
#[track_caller]
fn assert_source_address_with_loss(from: &Sandbox, server: IpAddr, echo: &EchoServer, own: IpAddr) {
    let want = |seen: Option<IpAddr>| if seen == Some(own) { Ok(()) } else { Err(format!("{seen:?}, not {own}")) };
    from.assert_reaches(server);
    eventually(&format!("{} asks {server} by TCP", from.name()), || want(from.query_tcp((server, echo.port()))));
    eventually(&format!("{} asks {server} by UDP", from.name()), || want(from.query_udp((server, echo.port()))));
}

/// Returns the number of packets that netem has dropped on a host's cable.
#[track_caller]
fn dropped_packets(host: &Node) -> u64 {
    let list = host.json("tc -j -s qdisc show dev eth0");
    list[0]["drops"].as_u64().unwrap_or_else(|| panic!("no counter: {list}"))
}

#[test]
fn containers_stay_connected_with_packet_loss_and_delay() {
    require_features(&[Feature::Netem]);
    let cluster = Cluster::with_hosts(3);
    for host in cluster.hosts() {
        cluster.impair(host.number(), BAD_LINE);
    }
    let web = nat_overlay();
    let containers = web.attach_everywhere(&cluster);
    for (there, target) in &containers {
        let echo = there.echo();
        for (here, source) in containers.iter().filter(|(here, _)| here.id() != there.id()) {
            for (family, address) in target.addresses().iter().enumerate() {
                assert_source_address_with_loss(here, address.addr(), &echo, source.addresses()[family].addr());
            }
        }
    }
    // Check that netem works: the round-trip time is at least twice the delay, and packets are dropped.
    let (client, server) = (&containers[0].0, &containers[1]);
    let address = server.1.ip();
    let times = client.run(&format!("ping -n -q -c 5 -i 0.2 {address}"));
    let fastest = times.lines().find_map(|line| line.strip_prefix("rtt min/avg/max/mdev = ")?.split('/').next());
    let fastest: f64 = fastest.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{times}"));
    assert!(fastest >= 100.0, "{times}");
    // TCP repeats lost packets, also the largest ones.
    client.assert_transfers_to(&server.0, address, 3 << 20);
    let total: u64 = cluster.hosts().map(dropped_packets).sum();
    assert!(total > 0, "not one packet was lost");
    for host in cluster.hosts() {
        cluster.impair(host.number(), "");
    }
    assert_all_connected(&containers);
}

#[test]
fn the_underlay_can_be_a_vlan() {
    require_features(&[Feature::VlanDevices]);
    let cluster = Cluster::build(Plan::hosts(2).vlan(7));
    let web = Overlay::new("web", 100).subnet("10.1.2.0/24").subnet("fd00:1:2::/64");
    let containers: Vec<_> = cluster
        .hosts()
        .map(|host| {
            // `underlay` is the VLAN interface instead of an address.
            let conf = web.conf(&cluster, host).without("local").with("underlay", host.uplink(0));
            host.attach(&conf, &format!("web{}", host.number()))
        })
        .collect();
    assert_all_connected(&containers);
    for (host, (container, _)) in cluster.hosts().zip(&containers) {
        assert_eq!((container.link("eth0").mtu, host.link(&web.device()).mtu), (1450, 1450));
    }
    // The largest packet fits, one byte more does not.
    let (one, target) = (&containers[0].0, containers[1].1.ip());
    let ping = |size: u32| one.try_run(&format!("ping -n -q -c 1 -W 3 -M do -s {size} {target}"));
    assert!(ping(1450 - 28).status.success());
    assert!(!ping(1450 - 27).status.success());
    // On the cable the VXLAN packets have the VLAN's tag.
    let router = cluster.router();
    // Without `-T`, tcpdump takes the packets for another protocol if the random source port is 49152.
    let filter = ["-n", "-T", "vxlan", "-c", "3", "-i", "h1-0", "vlan 7 and udp port 4789"];
    let capture = router.start("tcpdump", &filter);
    // Keep sending, because tcpdump needs an unknown time to start.
    let _pings = one.start_pings(target, 250, 200);
    let seen = capture.finish().expect_success();
    let (from, to) = (cluster.host(1).vtep(Family::V4), cluster.host(2).vtep(Family::V4));
    assert!(seen.contains(&format!("IP {from}.")) && seen.contains(&format!("{to}.4789: VXLAN")), "{seen}");
}
