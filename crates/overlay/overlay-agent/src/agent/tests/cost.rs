//! Measures what one new container costs the agents of all hosts, on simulated kernels: `make bench-overlay`.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use cnm_tests::Host;
use resolver_client::Directory;
use tokio::time::{Instant, sleep, sleep_until};

use super::{SECOND, VNI, connect};
use crate::agent::simulation::{Simulation, container_address, container_id, network_name, simulate};

/// The simulation's time grows at least with the square of this number. 300 hosts need over 24 minutes and 13 GB.
const HOSTS: usize = 100;
const CONTAINERS: u16 = 50;
/// How many new containers are measured together. One would be lost in the variation of the idle CPU time.
const CHANGES: u16 = 900;
/// The time between two new containers.
const PAUSE: Duration = Duration::from_millis(10);
/// The length of a measurement. It includes one periodic repair of each agent, with and without new containers.
const PERIOD: Duration = Duration::from_secs(10);

/// CPU time of this process. The kernel counts in steps of 10 ms.
fn processor_time() -> Duration {
    let text = fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = text.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

/// Returns the bytes that all agents have sent and received.
async fn count_bytes(simulation: &Simulation) -> u64 {
    let mut bytes = 0;
    for host in 0..HOSTS {
        let status = simulation.status(host).await;
        bytes += status.sent_bytes + status.received_bytes;
    }
    bytes
}

/// Connects a container with the names that `dnsname` gives: a name, an alias and the short id, each also with the
/// domain.
fn connect_with_names(simulation: &Simulation, host: usize, number: u16) {
    let address = container_address(VNI, host, number);
    let id = container_id(address);
    let names = ["web".to_owned(), format!("shop-web-{}", &id[58..]), id[..12].to_owned()];
    let with_domain = names.clone().map(|name| format!("{name}.dns.podman"));
    simulation.names[host].local.borrow_mut().insert(address, [names, with_domain].concat());
    connect(simulation, host, number);
}

/// Connects containers on all hosts, and waits until each host knows all of them.
async fn connect_everywhere(simulation: &Simulation, numbers: Range<u16>) {
    for host in 0..HOSTS {
        numbers.clone().for_each(|number| connect_with_names(simulation, host, number));
    }
    simulation.settle(SECOND * 60).await;
}

/// Lets one [`PERIOD`] pass, with `changes` new containers at the beginning. Returns the CPU time and bytes of all
/// hosts.
async fn measure(simulation: &Simulation, changes: u16) -> (Duration, u64) {
    let bytes_before = count_bytes(simulation).await;
    let time_before = processor_time();
    let end = Instant::now() + PERIOD;
    for change in 0..changes {
        connect_with_names(simulation, usize::from(change) % HOSTS, CONTAINERS + change);
        sleep(PAUSE).await;
    }
    sleep_until(end).await;
    (processor_time() - time_before, count_bytes(simulation).await - bytes_before)
}

#[test]
#[ignore = "a measurement"]
fn cost_of_a_new_container() {
    // The files with the names are in the mount namespace of this host.
    Host::new().enter(|| simulate(0, HOSTS, async |simulation| print_cost(simulation).await));
}

async fn print_cost(simulation: &Simulation) {
    let names = &simulation.names[0];
    let directory = names.directory.get_or_init(Directory::unlocked);
    // The hosts find each other with one container each. With all of them, the simulation of this takes ten times as
    // long.
    connect_everywhere(simulation, 0..1).await;
    connect_everywhere(simulation, 1..CONTAINERS).await;
    // The first measurements of the paths are over after this time.
    sleep(PERIOD).await;

    let (idle_time, idle_bytes) = measure(simulation, 0).await;
    names.write_time.take();
    let (busy_time, busy_bytes) = measure(simulation, CHANGES).await;
    assert_eq!(simulation.difference(), None);
    let known_names = directory.remote_lines(&network_name(VNI)).unwrap().lines().count();
    assert_eq!(known_names, simulation.tables(0, VNI).names.len());

    let count = u32::from(CHANGES) * HOSTS as u32;
    let time = busy_time.saturating_sub(idle_time) / count;
    let names_time = names.write_time.get() / u32::from(CHANGES);
    let bytes = busy_bytes.saturating_sub(idle_bytes) / u64::from(count);
    let all = HOSTS * usize::from(CONTAINERS);
    eprintln!("{HOSTS} hosts with {all} containers in virtual time. Each host, for one new container somewhere:");
    eprintln!("  CPU time with a simulated kernel   {:>8.2} ms", time.as_secs_f64() * 1000.0);
    eprintln!("  to write its names for the resolver{:>8.2} ms", names_time.as_secs_f64() * 1000.0);
    eprintln!("  traffic                            {:>8.2} kB", bytes as f64 / 1000.0);
}
