//! Compares overlays with and without encryption on two hosts: MTU, throughput and round trip time.

#![expect(clippy::print_stdout, reason = "the report")]

use cnm_tests::cluster::{Agents, Cluster};
use cnm_tests::{Conf, Sandbox, eventually};
use std::net::IpAddr;

/// How often the throughput is measured. The median counts.
const ROUNDS: usize = 5;

fn main() {
    println!("{:<20} {:>6} {:>12} {:>12}", "", "MTU", "Mbit/s", "ping");
    let cluster = Cluster::with_hosts(2);
    let _agents = Agents::start(&cluster);
    let networks = [("not encrypted", 94, false), ("encrypted", 95, true)];
    let pairs = networks.map(|(name, vni, encrypted)| {
        let subnet = format!("10.{vni}.0.0/16");
        let conf = Conf::new("vxlan-overlay", &name.replace(' ', "-")).with("vni", vni).with("encrypted", encrypted);
        let conf = conf.subnet(&subnet).with("isGateway", true);
        let [(client, _), (server, result)] =
            [1, 2].map(|host| cluster.host(host).attach(&conf, &format!("web{vni}-{host}")));
        client.assert_reaches(result.ip());
        (name, client, server, result.ip())
    });
    let mut rates = [vec![], vec![]];
    for _ in 0..ROUNDS {
        for ((_, client, server, target), rates) in pairs.iter().zip(&mut rates) {
            rates.push(measure_rate(client, server, *target));
        }
    }
    for ((name, client, _, target), mut rates) in pairs.iter().zip(rates) {
        rates.sort_by(f64::total_cmp);
        let (mtu, rate) = (client.link("eth0").mtu, rates[ROUNDS / 2] / 1e6);
        println!("{name:<20} {mtu:>6} {rate:>12.0} {:>9} ms", average_round_trip(client, *target));
    }
}

/// Bits per second that the server receives by TCP.
fn measure_rate(client: &Sandbox, server: &Sandbox, target: IpAddr) -> f64 {
    let running = server.start("iperf3", &["--server", "--one-off"]);
    eventually("iperf3 listens", || {
        let sockets = server.run("ss -H -l -t -n");
        if sockets.contains(":5201 ") { Ok(()) } else { Err(sockets) }
    });
    let report = client.json(&format!("iperf3 --json --time 5 --client {target}"));
    let _ = running.finish();
    report["end"]["sum_received"]["bits_per_second"].as_f64().expect("a rate")
}

/// Returns the average of 50 pings in milliseconds, as `ping` prints it.
fn average_round_trip(client: &Sandbox, target: IpAddr) -> String {
    let text = client.run(&format!("ping -n -q -c 50 -i 0.1 {target}"));
    let times = text.split(" = ").nth(1).unwrap_or_default();
    times.split('/').nth(1).unwrap_or_default().to_owned()
}
