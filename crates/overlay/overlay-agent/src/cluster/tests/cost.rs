//! Measures what one new container costs the agents of all hosts, without their kernels: `make bench-overlay`.

use std::fs;
use std::time::{Duration, Instant};

use cnm_tests::Host;
use tokio::runtime::Builder;

use super::SECOND;
use super::lab::{Lab, ip, mac};
use crate::cluster::Changes;
use crate::names;

const HOSTS: u16 = 300;
const CONTAINERS: u16 = 50;
/// How many new containers are measured together. One would be lost in the variation of the idle CPU time.
const CHANGES: u16 = 400;
/// The time between two new containers.
const PAUSE: Duration = Duration::from_millis(10);

/// CPU time of this process. The kernel counts in steps of 10 ms.
fn processor_time() -> Duration {
    let text = fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = text.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

/// CPU time and bytes of all hosts.
fn used(lab: &Lab) -> (Duration, u64) {
    let agents = lab.hosts.iter().filter_map(|host| host.agent.as_ref());
    let bytes = agents.map(|agent| agent.members.statistics()).map(|statistics| statistics.sent + statistics.received);
    (processor_time(), bytes.sum())
}

/// Creates containers with the names that `dnsname` gives: a name, an alias and the short id, each also with the
/// domain.
async fn create(lab: &mut Lab, host: u16, numbers: impl IntoIterator<Item = u16>) {
    for number in numbers {
        lab.add_endpoint(host.into(), 7, mac(7, host, number), ip(host, number));
        let endpoints = &mut lab.hosts[usize::from(host)].local.get_mut(&7).unwrap().endpoints;
        let names = &mut endpoints.get_mut(&mac(7, host, number)).unwrap().names;
        names.extend([format!("shop-web-{}", &names[0][58..]), names[0][..12].to_owned()]);
        names.extend(names[1..].iter().map(|name| format!("{name}.dns.podman")).collect::<Vec<_>>());
    }
    lab.publish(host.into()).await;
}

/// Creates containers on all hosts, and waits until each host knows all of them.
async fn create_everywhere(lab: &mut Lab, numbers: std::ops::Range<u16>) {
    for host in 0..HOSTS {
        create(lab, host, numbers.clone()).await;
    }
    while lab.difference().is_some() {
        write_names(lab, SECOND).await;
    }
}

/// Lets time pass, and writes the changed names for the resolver of the first host, as its agent does. Returns how long
/// the writing took.
async fn write_names(lab: &mut Lab, time: Duration) -> Duration {
    let (all_changes, local) = (lab.run(time).await.remove(&0).unwrap(), lab.hosts[0].local.clone());
    let (files, round_trips) = (&resolver_client::Directory::unlocked(), &Default::default());
    let (remote, start) = (lab.agent(0).remote(), Instant::now());
    for changes in all_changes {
        match changes {
            Changes::Endpoints(changes) => names::change_remote(files, &local, &changes, remote, round_trips).unwrap(),
            Changes::All => names::write_remote(files, &local, remote, round_trips, |_| false).unwrap(),
        }
    }
    start.elapsed()
}

/// Lets time pass, with `changes` new containers at the beginning. Returns the time of [`write_names`].
async fn run(lab: &mut Lab, changes: u16) -> Duration {
    let mut names_time = Duration::ZERO;
    for change in 0..CHANGES {
        if change < changes {
            create(lab, change % HOSTS, [CONTAINERS + change]).await;
        }
        names_time += write_names(lab, PAUSE).await;
    }
    names_time + write_names(lab, SECOND).await
}

#[test]
#[ignore = "a measurement"]
fn cost_of_a_new_container() {
    // The files with the names are in the mount namespace of this host.
    Host::new()
        .enter(|| Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(measure()));
}

async fn measure() {
    let mut lab = Lab::new(HOSTS).await;
    // The hosts find each other with one container each. With all of them, the simulation of this takes ten times as
    // long.
    create_everywhere(&mut lab, 0..1).await;
    create_everywhere(&mut lab, 1..CONTAINERS).await;
    let start = used(&lab);
    run(&mut lab, 0).await;
    let idle = used(&lab);
    let names_time = run(&mut lab, CHANGES).await / u32::from(CHANGES);
    let busy = used(&lab);
    assert_eq!(lab.difference(), None);
    let known_names = resolver_client::Directory::unlocked().remote_lines("network7").unwrap().lines().count();
    assert_eq!(known_names, lab.agent(0).remote()[&7].endpoints.len());

    let count = u32::from(CHANGES) * u32::from(HOSTS);
    let time = (busy.0 - idle.0).saturating_sub(idle.0 - start.0) / count;
    let bytes = (busy.1 - idle.1).saturating_sub(idle.1 - start.1) / u64::from(count);
    let all = u32::from(HOSTS) * u32::from(CONTAINERS);
    eprintln!("{HOSTS} hosts with {all} containers in virtual time. Each host, for one new container somewhere:");
    eprintln!("  processor time without the kernel  {:>8.2} ms", time.as_secs_f64() * 1000.0);
    eprintln!("  to write its names for the resolver{:>8.2} ms", names_time.as_secs_f64() * 1000.0);
    eprintln!("  traffic                            {:>8.2} kB", bytes as f64 / 1000.0);
}
