//! Measures Docker's own overlay, which needs Swarm, and cnm's overlay with the same three Docker Engines, in turn.
//!
//! Containers on all hosts try to reach a server in a new container. A measurement ends with the first connection.

#![expect(clippy::print_stdout, reason = "the report")]

use std::ops::Range;
use std::time::{Duration, Instant};

use cnm_runtime_tests::Docker;
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::{Host, Root, Running, Sandbox, eventually};

/// The containers that are started in each network.
const CONTAINERS: Range<u8> = 100..112;
/// A network, and the addresses of its containers.
struct Network {
    name: &'static str,
    /// The first three numbers of the addresses.
    prefix: &'static str,
}

const NETWORKS: [Network; 2] =
    [Network { name: "swarm", prefix: "10.95.0" }, Network { name: "shop", prefix: "10.94.77" }];

/// The times of one network.
#[derive(Default)]
struct Times {
    /// The time from the start command until the container first answers a client on its own host.
    own_host: Vec<Duration>,
    /// The additional time until the container first answers a client on another host.
    other_hosts: Vec<Duration>,
    /// The time from a host's failure until another host has forgotten its containers.
    dead_host: Vec<Duration>,
}

fn main() {
    let cluster = Cluster::build(Plan::hosts(3).switched().root(&Root::with_docker()));
    let _configured = Agents::configure(&cluster);
    // The agents end with the PID namespaces of `hosts`, so `agents` must be dropped after `hosts`.
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<Docker<&Host>> = cluster.hosts().map(|host| Docker::start(&**host)).collect();
    let first = cluster.host(1).vtep(Family::V4);
    hosts[0].command(&format!("swarm init --advertise-addr {first}"));
    let token = hosts[0].command("swarm join-token --quiet manager");
    for (docker, host) in hosts.iter().zip(cluster.hosts()).skip(1) {
        docker.command(&format!("swarm join --token {token} --advertise-addr {} {first}:2377", host.vtep(Family::V4)));
    }
    hosts[0].command("network create -d overlay --attachable --subnet 10.95.0.0/24 swarm");
    let watchers: Vec<Sandbox> =
        (1..).zip(&hosts).map(|(number, docker)| prepare(docker, number, &mut agents)).collect();

    let mut times = [Times::default(), Times::default()];
    for number in CONTAINERS {
        for (network, times) in NETWORKS.iter().zip(&mut times) {
            start_container(&hosts[0], &watchers, network, number, times);
        }
    }
    // Measure only once, and Swarm first: Swarm needs up to a minute to reconnect the host.
    for (network, times) in NETWORKS.iter().zip(&mut times) {
        times.dead_host.push(cut_off(&cluster, &hosts[0], network));
    }
    println!("{:<52} {:>14} {:>14}", "median", "Swarm", "cnm-overlay");
    let row = |what: &str, select: fn(&mut Times) -> &mut Vec<Duration>, times: &mut [Times; 2]| {
        let [swarm, ours] = times.each_mut().map(|times| median(select(times)));
        println!("{what:<52} {:>11} ms {:>11} ms", swarm.as_millis(), ours.as_millis());
    };
    row("docker run: answers a container on its own host", |times| &mut times.own_host, &mut times);
    row("later: answers the other hosts", |times| &mut times.other_hosts, &mut times);
    row("a dead host is forgotten", |times| &mut times.dead_host, &mut times);
    drop(watchers);
}

/// Connects a host to both networks, with a container that watches the others.
fn prepare(docker: &Docker<&Host>, number: u8, agents: &mut Vec<Running>) -> Sandbox {
    let program = docker.plugins().program("overlay-agent").display().to_string();
    agents.push(docker.start_with_env(&[], &program, &["--config", "/run/overlay-agent.toml"]));
    docker.command("network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop");
    let watcher = docker.run_container(&format!("watcher{number}"), "--network swarm");
    docker.command(&format!("network connect shop watcher{number}"));
    for link in watcher.links() {
        // Otherwise the default pause of one second between ARP requests would dominate the measurement.
        watcher.set_sysctl(&format!("net/ipv4/neigh/{}/retrans_time_ms", link.name), "20");
    }
    watcher
}

/// Starts a container on the first host, and measures when each watcher gets an answer.
fn start_container(docker: &Docker<&Host>, watchers: &[Sandbox], network: &Network, number: u8, times: &mut Times) {
    let address = format!("{}.{number}", network.prefix);
    // No ping: with Docker 26, the address answers before the container exists. The kernel would repeat a lost SYN
    // after a second.
    let ask = format!("until timeout 0.05 busybox nc {address} 80 </dev/null >/dev/null 2>&1; do :; done");
    let group = docker.control_group();
    let name = format!("one{number}");
    let (ready, start) = std::thread::scope(|scope| {
        let watching: Vec<_> = watchers
            .iter()
            .map(|watcher| {
                scope.spawn(|| {
                    let _ = watcher.start("sh", &["-c", &ask]).finish().expect_success();
                    Instant::now()
                })
            })
            .collect();
        let start = Instant::now();
        let options = format!("--cgroup-parent={group} --network {} --ip {address}", network.name);
        docker.command(&format!("run --detach --name {name} {options} busybox /bin/busybox httpd -f -p 80"));
        let ready: Vec<Instant> = watching.into_iter().map(|watcher| watcher.join().expect("an answer")).collect();
        (ready, start)
    });
    times.own_host.push(ready[0] - start);
    times.other_hosts.extend(ready[1..].iter().map(|other| other.saturating_duration_since(ready[0])));
    docker.command(&format!("rm --force {name}"));
}

/// Cuts off the third host, and measures when the kernel of the first one has no entry for its containers any more.
fn cut_off(cluster: &Cluster, docker: &Docker<&Host>, network: &Network) -> Duration {
    let tunnel = cluster.host(3).vtep(Family::V4).to_string();
    let id = docker.command(&format!("network inspect --format {{{{.Id}}}} {}", network.name));
    // Docker's overlay has its own network namespace; cnm's overlay is in the host's namespace.
    let own_namespace = format!("/run/docker/netns/1-{}", &id[..10]);
    let script =
        format!("if test -e {own_namespace}; then nsenter --net={own_namespace} bridge fdb; else bridge fdb; fi");
    let list = || docker.shell(&script);
    eventually("the host is known", || if list().contains(&tunnel) { Ok(()) } else { Err(list()) });
    let start = Instant::now();
    cluster.partition(&[3], &[1, 2]);
    while list().contains(&tunnel) {}
    let time = start.elapsed();
    cluster.heal();
    time
}

fn median(times: &mut [Duration]) -> Duration {
    times.sort();
    times[times.len() / 2]
}
