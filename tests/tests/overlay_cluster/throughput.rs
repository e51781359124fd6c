//! An overlay is as efficient as a VXLAN network made with `ip`: with the same offloads, segment sizes and number of
//! packets. `make bench-overlay` also measures both.

use std::net::IpAddr;

use cnm_tests::cluster::{Cluster, Family, ManualVxlan, Overlay};
use cnm_tests::{Namespace, Sandbox};
use serde_json::Value;

const ROUNDS: usize = 9;

/// Two containers on two hosts.
struct Pair {
    name: &'static str,
    client: Sandbox,
    server: Sandbox,
    target: IpAddr,
}

impl Pair {
    /// Runs iperf3 with these options, with a high priority. Returns the throughput in bits per second, and the report.
    #[track_caller]
    fn measure(&self, options: &str) -> (f64, Value) {
        let server = self
            .server
            .start("nice", &["-n", "-15", "timeout", "60", "iperf3", "--server", "--one-off", "--forceflush"]);
        self.wait_until_server_listens();
        let report = self.client.json(&format!("nice -n -15 iperf3 --json --client {} {options}", self.target));
        let _ = server.finish();
        let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
        (rate.unwrap_or_else(|| panic!("{}: {report}", self.name)), report)
    }

    #[track_caller]
    fn wait_until_server_listens(&self) {
        cnm_tests::eventually("iperf3 listens", || {
            let sockets = self.server.run("ss -H -l -t -n");
            if sockets.contains(":5201 ") { Ok(()) } else { Err(sockets) }
        });
    }
}

/// Two hosts with both networks.
struct Comparison {
    cluster: Cluster,
    web: Overlay,
    manual: ManualVxlan,
    /// The containers of the overlay, and the containers of the manual VXLAN.
    pairs: [Pair; 2],
}

impl Comparison {
    #[track_caller]
    fn new(underlay: Family) -> Self {
        let cluster = Cluster::with_hosts(2);
        let manual = ManualVxlan::new(7, underlay);
        manual.build(&cluster);
        let web = Overlay::new("web", 100).subnet("10.1.2.0/24").underlay(underlay);
        let mut containers = web.attach_everywhere(&cluster).into_iter();
        let (Some((client, _)), Some((server, result))) = (containers.next(), containers.next()) else {
            panic!("two hosts")
        };
        let ours = Pair { name: "the overlay", client, server, target: result.ip() };
        let [here, there] = ["10.7.0.1", "10.7.0.2"].map(|text| text.parse().expect("an address"));
        let client = manual.attach(&cluster, cluster.host(1), "manual1", here);
        let server = manual.attach(&cluster, cluster.host(2), "manual2", there);
        let theirs = Pair { name: "the manual VXLAN", client, server, target: there };
        for pair in [&ours, &theirs] {
            pair.client.assert_reaches(pair.target);
        }
        Self { cluster, web, manual, pairs: [ours, theirs] }
    }
}

#[test]
fn the_overlay_has_the_offloads_of_a_manual_vxlan() {
    for underlay in Family::ALL {
        assert_same_offloads(&Comparison::new(underlay));
    }
}

/// Measures both networks in turn, because the speed of the machine changes.
#[test]
#[ignore = "a measurement"]
fn cost_of_an_overlay_beside_a_manual_vxlan() {
    for underlay in Family::ALL {
        let Comparison { pairs, .. } = &Comparison::new(underlay);
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            pairs.iter().zip(&mut rates).for_each(|(pair, rates)| rates.push(pair.measure("--time 1").0 / 1e9));
        }
        let [ours, theirs] = rates.map(|mut rates| {
            rates.sort_by(f64::total_cmp);
            rates[ROUNDS / 2]
        });
        eprintln!("over {underlay}: {ours:.1} Gbit/s, with a manual VXLAN {theirs:.1} Gbit/s");
    }
}

/// Checks that offloads, segment sizes and queues of all devices are equal, and that the same data needs as many
/// packets.
#[track_caller]
fn assert_same_offloads(Comparison { cluster, web, manual, pairs }: &Comparison) {
    for host in cluster.hosts() {
        let (ours, theirs) = (web.device(), manual.device());
        assert_eq!(features(host, &ours), features(host, &theirs), "{} of {}", ours, host.label());
        for key in ["gso_max_size", "gso_max_segs", "gro_max_size", "num_tx_queues", "num_rx_queues", "qdisc", "mtu"] {
            let of = |device: &str| host.link(device).json[key].clone();
            assert_eq!(of(&ours), of(&theirs), "{key} of {ours} and {theirs}");
        }
    }
    let [ours, theirs] = pairs.each_ref().map(|pair| features(&pair.client, "eth0"));
    assert_eq!(ours, theirs, "eth0");
    let [ours, theirs] = pairs.each_ref().map(|pair| {
        let before = packets(cluster);
        let _ = pair.measure("--bytes 64M");
        packets(cluster) - before
    });
    // With segmentation offload 64 MB need about 1,000 packets, without it 50,000.
    let (few, many) = (ours.min(theirs), ours.max(theirs));
    assert!(many < 3 * few, "packets for 64 MB: {ours} of the overlay, {theirs} of the manual VXLAN");
}

/// Returns the offload features of a device.
#[track_caller]
fn features(place: &Namespace, device: &str) -> Vec<String> {
    place.run(&format!("ethtool -k {device}")).lines().skip(1).map(String::from).collect()
}

/// Returns the number of packets that h1 has sent.
#[track_caller]
fn packets(cluster: &Cluster) -> u64 {
    let list = cluster.host(1).json("ip -j -s link show eth0");
    list[0]["stats64"]["tx"]["packets"].as_u64().expect("a counter")
}
