//! Measures what it costs `overlay-agent` to write the names of another host's container: `make bench-overlay`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use model::Readiness;
use nix::time::{ClockId, clock_gettime};

use crate::container_line::RemoteEntry;
use crate::directory::{Directory, in_new_directory, replace};

/// The allocator of `overlay-agent`.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

const NETWORK: &str = "shop";
const CONTAINERS: u32 = 15_000;
/// How many changes of each kind are measured.
const CHANGES: u32 = 301;

/// Returns a container with the names that `dnsname` gives: a name, an alias and the short id, each also with the
/// domain.
fn container(host: u32, number: u32) -> RemoteEntry {
    let id = format!("{host:06x}{number:06x}{:052x}", 0);
    let names = [format!("shop-web-{host}-{number}"), "web".to_owned(), id[..12].to_owned()];
    let with_domain = names.clone().map(|name| format!("{name}.dns.podman"));
    RemoteEntry {
        host: Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + host).into(),
        round_trip: Duration::ZERO,
        id,
        addresses: vec![IpAddr::V4(Ipv4Addr::from_bits(10 << 24 | host << 12 | number))],
        names: [names, with_domain].concat(),
        readiness: Readiness::Ready,
    }
}

/// Returns the CPU time that this thread needs for `work`.
fn cpu_time(work: impl FnOnce()) -> Duration {
    let now = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    let start = now();
    work();
    now() - start
}

fn median_milliseconds(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1000.0
}

/// Returns the median times of a start and of a change of health.
fn measure(directory: &Directory, hosts: u32) -> [f64; 2] {
    let per_host = CONTAINERS / hosts;
    let all = Vec::from_iter((0..CONTAINERS).map(|index| container(index / per_host, index % per_host)));
    directory.set_remote(NETWORK, &all, |_| false).unwrap();
    // This host has as many containers as the others.
    let local = directory.remote_lines(NETWORK).unwrap().replace('@', "");
    let local: String = local.split_inclusive('\n').take(per_host as usize).collect();
    replace(&directory.network_paths(NETWORK)[0], &directory.path().join("new"), &format!("10.0.0.1\n{local}"))
        .unwrap();

    let change = |old: &[RemoteEntry], new: &[RemoteEntry]| directory.change_remote(NETWORK, old, new).unwrap();
    let mut starts = Vec::new();
    let mut health_changes = Vec::new();
    for number in 0..CHANGES {
        // Use the host's first block of addresses, whose file is the fullest.
        let addresses = container(number % hosts, 0).addresses;
        let ready = [RemoteEntry { addresses, ..container(number % hosts, per_host + number) }];
        let starting = [RemoteEntry { readiness: Readiness::Starting, ..ready[0].clone() }];
        // The gossip message with the address has only the container's own name. The other names follow.
        let connected = [RemoteEntry { names: ready[0].names[..1].to_vec(), ..ready[0].clone() }];
        starts.push(cpu_time(|| change(&[], &connected)) + cpu_time(|| change(&connected, &starting)));
        health_changes.push(cpu_time(|| change(&starting, &ready)));
        change(&ready, &[]);
    }
    assert_eq!(directory.containers(NETWORK).unwrap().len(), all.len() + per_host as usize);
    [starts, health_changes].map(median_milliseconds)
}

#[test]
#[ignore = "a measurement"]
fn cost_of_writing_the_names() {
    eprintln!("CPU time to write the names, among {CONTAINERS} containers:       start   change of health");
    for hosts in [300, 60, 15] {
        in_new_directory(|directory| {
            let [start, health] = measure(directory, hosts);
            eprintln!(
                "  {hosts:>3} hosts with {:>4} containers each {start:>25.2} ms {health:>15.2} ms",
                CONTAINERS / hosts
            );
        });
    }
}
