//! Measures `overlay-agent` on 25 hosts in network namespaces, and prints Docker's figures beside.
//!
//! A measurement ends when the kernel of a host has the entries, not when the agent has received them.

#![expect(clippy::print_stdout, reason = "the report")]

use std::time::{Duration, Instant, SystemTime};

use cnm_tests::cluster::{Agents, Cluster, MOST_HOSTS, Node, Overlay, Plan, Recorder};
use cnm_tests::{AddResult, Conf, Sandbox};

/// The VNI of the network on all hosts.
const VNI: u32 = 94;
/// After this time all changes have arrived, so that looking at the tables does not slow them down.
const SETTLE: Duration = Duration::from_secs(4);

/// The hosts, and a container on each of them except the last.
struct Bench {
    // Must be before `cluster`, because the agents run in the hosts' namespaces.
    agents: Agents,
    cluster: Cluster,
    network: Overlay,
    containers: Vec<(Sandbox, AddResult)>,
}

fn main() {
    println!("overlay-agent on {MOST_HOSTS} hosts, {}\n", processors());
    println!("{:<62} {:>14} {:>16}", "", "Docker", "overlay-agent");
    let bench = Bench::start();
    bench.idle();
    bench.new_endpoints();
    bench.partition();
    bench.burst();
    bench.join();
    bench.cost();
    bench.dead_host();
}

#[expect(clippy::disallowed_methods, reason = "looking at the tables would take time from the agents")]
fn wait(time: Duration) {
    std::thread::sleep(time);
}

fn row(what: &str, docker: &str, ours: &str) {
    println!("{what:<62} {docker:>14} {ours:>16}");
}

fn processors() -> String {
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{count} processors for all of them")
}

fn milliseconds(time: Duration) -> String {
    format!("{} ms", time.as_millis())
}

/// Returns the sample that this percentage of all samples does not exceed.
fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort();
    times[(times.len() * percent).div_ceil(100).max(1) - 1]
}

impl Bench {
    fn start() -> Self {
        let cluster = Cluster::build(Plan::hosts(MOST_HOSTS).loopback());
        let agents = Agents::start(&cluster);
        let network = Overlay::new("overlay", VNI).with("bridge", format!("ov{VNI}"));
        let mut bench = Self { agents, cluster, network, containers: Vec::new() };
        for number in 1..MOST_HOSTS {
            let container = bench.attach(number, &format!("web{number}"));
            bench.containers.push(container);
        }
        wait(SETTLE);
        bench.cluster.assert_tables_exact(&bench.network, &bench.members());
        bench
    }

    /// Returns the hosts that take part in the network from the beginning.
    fn members(&self) -> Vec<usize> {
        (1..MOST_HOSTS).collect()
    }

    fn others(&self, than: usize) -> Vec<usize> {
        self.members().into_iter().filter(|number| *number != than).collect()
    }

    fn attach(&self, number: usize, name: &str) -> (Sandbox, AddResult) {
        let conf = Conf::new("vxlan-overlay", "overlay").with("vni", VNI).with("underlay", "lo");
        self.cluster.host(number).attach(&conf.subnet("10.94.0.0/16").with_nat(), name)
    }

    /// Waits until all changes have arrived, and returns the time on each of these hosts until the last one about
    /// `mac`.
    fn measure(&self, recorder: Recorder, start: SystemTime, mac: &str, hosts: &[usize]) -> Vec<Duration> {
        wait(SETTLE);
        recorder.finish().delays(mac, start, hosts)
    }

    /// Measures the agents' memory and traffic while nothing changes.
    fn idle(&self) {
        let sent = |host: &Node| -> u64 {
            let text = host.run(&format!("cat /sys/class/net/{}/statistics/tx_bytes", host.uplink(0)));
            text.trim().parse().expect("a number")
        };
        let seconds = 10;
        let before: u64 = self.cluster.hosts().map(sent).sum();
        wait(Duration::from_secs(seconds));
        let after: u64 = self.cluster.hosts().map(sent).sum();
        let rate = (after - before) / seconds / MOST_HOSTS as u64;
        row("traffic of a host while nothing changes, per second", "", &format!("{} kB", rate.div_ceil(1000)));
        let memory = |host: &Node| self.agents.memory(host);
        let most = self.cluster.hosts().map(memory).max().unwrap_or_default();
        row("memory of the agent", "", &format!("{} MB", most.div_ceil(1_000_000)));
    }

    /// Measures how fast hosts learn of one new container, repeatedly and on changing hosts.
    fn new_endpoints(&self) {
        let mut times = Vec::new();
        for number in self.members().into_iter().step_by(3) {
            let recorder = self.cluster.record_changes();
            let start = SystemTime::now();
            let (_sandbox, result) = self.attach(number, &format!("new{number}"));
            let mac = result.mac("eth0").expect("a MAC address");
            // A host that needs longer fails the measurement.
            wait(SETTLE / 4);
            times.extend(recorder.finish().delays(&mac, start, &self.others(number)));
        }
        let (median, slow) = (percentile(&mut times, 50), percentile(&mut times, 99));
        row("new container known to 23 other hosts, p50", "800 ms", &milliseconds(median));
        row("new container known to 23 other hosts, p99", "", &milliseconds(slow));
    }

    /// Measures a burst of new containers on one host. They share one interface, because creating 200 interfaces takes
    /// longer than advertising them.
    fn burst(&self) {
        let recorder = self.cluster.record_changes();
        let start = SystemTime::now();
        self.add_endpoints(3, 200);
        let times = self.measure(recorder, start, "02:00:03:", &self.others(3));
        let last = times.into_iter().max().unwrap_or_default();
        row("200 containers at once, known to all hosts", "6 s and more", &milliseconds(last));
    }

    /// Measures how fast a host joins a network that has 1,000 containers on other hosts.
    fn join(&self) {
        for number in [5, 6, 7, 8] {
            self.add_endpoints(number, 200);
        }
        wait(SETTLE);
        let recorder = self.cluster.record_changes();
        let start = SystemTime::now();
        let _joined = self.attach(MOST_HOSTS, "joined");
        let times = self.measure(recorder, start, "02:00:0", &[MOST_HOSTS]);
        let all: Vec<usize> = (1..=MOST_HOSTS).collect();
        self.cluster.assert_tables_exact(&self.network, &all);
        row("host joins a network with 1,000 containers", "up to 30 s", &milliseconds(times[0]));
    }

    /// Measures the agents' CPU time for one new container among more than 1,000, including kernel and DNS updates.
    fn cost(&self) {
        // The agents compare everything every ten seconds. That must happen equally often with and without new
        // containers.
        const PERIOD: Duration = Duration::from_secs(10);
        const COUNT: u32 = 70;
        // Three hosts share the new containers, so that none has more than 50.
        let own = [10, 11, 12];
        let others: Vec<usize> = self.members().into_iter().filter(|number| !own.contains(number)).collect();
        let used = |hosts: &[usize]| -> Duration {
            hosts.iter().map(|number| self.agents.processor_time(self.cluster.host(*number))).sum()
        };
        let (start, before) = (Instant::now(), [used(&own), used(&others)]);
        wait(PERIOD);
        let idle = [used(&own), used(&others)];
        let idle_time = start.elapsed();
        let start = Instant::now();
        let attach = |number: u32| {
            let host = own[number as usize % own.len()];
            let (sandbox, result) = self.attach(host, &format!("cost{number}"));
            let names = Conf::new("dnsname", "overlay").with("domainName", "dns.podman");
            self.cluster.host(host).add_chained(&names, &sandbox, &result).succeeds();
            wait((PERIOD * (number + 1) / COUNT).saturating_sub(start.elapsed()));
            sandbox
        };
        let containers: Vec<_> = (0..COUNT).map(attach).collect();
        let busy = [used(&own), used(&others)];
        let share = start.elapsed().as_secs_f64() / idle_time.as_secs_f64();
        drop(containers);
        let [of_own, of_others] = [0, 1].map(|group| {
            let idle_share = (idle[group] - before[group]).as_secs_f64() * share;
            ((busy[group] - idle[group]).as_secs_f64() - idle_share) * 1000.0 / f64::from(COUNT)
        });
        let other = of_others / others.len() as f64;
        for (who, time) in
            [("of the agent on its own host", of_own - other * (own.len() - 1) as f64), ("of each other agent", other)]
        {
            row(&format!("CPU time {who} for a new container"), "", &format!("{time:.2} ms"));
        }
    }

    /// Measures the recovery from a partition, during which a container is created in one half of the cluster.
    fn partition(&self) {
        let (one, mut other): (Vec<usize>, Vec<usize>) = (1..=MOST_HOSTS).partition(|number| number % 2 == 0);
        self.cluster.partition(&one, &other);
        // The last host is not in the network yet.
        other.pop();
        wait(SETTLE);
        let (_sandbox, result) = self.attach(one[0], "apart");
        wait(SETTLE);
        let recorder = self.cluster.record_changes();
        let start = SystemTime::now();
        self.cluster.heal();
        let mac = result.mac("eth0").expect("a MAC address");
        let times = self.measure(recorder, start, &mac, &other);
        self.cluster.assert_tables_exact(&self.network, &self.members());
        let last = times.into_iter().max().unwrap_or_default();
        row("partition healed, all tables equal", "up to 30 s", &milliseconds(last));
    }

    /// Measures how fast the cluster reacts when a host loses power.
    fn dead_host(&self) {
        let recorder = self.cluster.record_changes();
        let start = SystemTime::now();
        self.cluster.unplug(9, 0);
        let mac = self.containers[8].1.mac("eth0").expect("a MAC address");
        let mut times = self.measure(recorder, start, &mac, &self.others(9));
        row("dead host forgotten, p50", "", &milliseconds(percentile(&mut times, 50)));
        row("dead host forgotten by all", "7 to 11 s", &milliseconds(percentile(&mut times, 100)));
    }

    /// Adds containers to a host by entries for its first container's interface. Their MAC addresses begin with `02:00`
    /// and the host's number.
    fn add_endpoints(&self, number: usize, count: usize) {
        let host = self.cluster.host(number);
        let port = self.containers[number - 1].1.host_link();
        let (mut forwarding, mut neighbours) = (String::new(), String::new());
        for one in 0..count {
            let mac = format!("02:00:{number:02x}:00:00:{one:02x}");
            forwarding += &format!("fdb replace {mac} dev {port} master static\n");
            neighbours += &format!("neigh replace 10.94.{number}.{} lladdr {mac} dev ov{VNI}\n", one + 50);
        }
        host.write_file("/run/forwarding", forwarding);
        host.write_file("/run/neighbours", neighbours);
        host.run("bridge -batch /run/forwarding");
        host.run("ip -batch /run/neighbours");
    }
}
