//! Measures what one new container costs the agents of all hosts, without their kernels: `make bench-overlay`.

use std::fs;
use std::time::Duration;

use super::SECOND;
use super::lab::Lab;

const HOSTS: u16 = 300;
const CONTAINERS: u16 = 50;
/// New containers. They are many at a time, because the processor time without any changes varies.
const CHANGES: u16 = 400;
/// The time between two of them.
const PAUSE: Duration = Duration::from_millis(10);

/// Processor time of this process. The kernel counts in steps of 10 ms.
fn processor_time() -> Duration {
    let text = fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = text.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

/// Processor time and bytes of all hosts.
fn used(lab: &Lab) -> (Duration, u64) {
    let agents = lab.hosts.iter().filter_map(|host| host.agent.as_ref());
    let bytes = agents.map(|agent| agent.members.statistics()).map(|statistics| statistics.sent + statistics.received);
    (processor_time(), bytes.sum())
}

/// Creates containers on all hosts, and waits until each host knows all of them.
async fn create_everywhere(lab: &mut Lab, numbers: std::ops::Range<u16>) {
    for host in 0..usize::from(HOSTS) {
        lab.create(host, 7, numbers.clone()).await;
    }
    while lab.difference().is_some() {
        lab.run(SECOND).await;
        lab.lan.recorded();
    }
}

/// Lets time pass, with `changes` new containers at the beginning.
async fn run(lab: &mut Lab, changes: u16) {
    for change in 0..CHANGES {
        if change < changes {
            lab.create(usize::from(change % HOSTS), 7, [CONTAINERS + change]).await;
        }
        // The agents run every 20 ms.
        if change % 2 == 1 {
            lab.run(PAUSE * 2).await;
            lab.lan.recorded();
        }
    }
    lab.run(SECOND).await;
    lab.lan.recorded();
}

#[tokio::test(start_paused = true)]
#[ignore = "a measurement"]
async fn cost_of_a_new_container() {
    let mut lab = Lab::new(HOSTS).await;
    // The hosts find each other with one container each. With all of them, the simulation of this takes ten times as
    // long.
    create_everywhere(&mut lab, 0..1).await;
    create_everywhere(&mut lab, 1..CONTAINERS).await;
    let start = used(&lab);
    run(&mut lab, 0).await;
    let idle = used(&lab);
    run(&mut lab, CHANGES).await;
    let busy = used(&lab);
    assert_eq!(lab.difference(), None);
    let count = u32::from(CHANGES) * u32::from(HOSTS);
    let time = (busy.0 - idle.0).saturating_sub(idle.0 - start.0) / count;
    let bytes = (busy.1 - idle.1).saturating_sub(idle.1 - start.1) / u64::from(count);
    let all = u32::from(HOSTS) * u32::from(CONTAINERS);
    eprintln!("{HOSTS} hosts with {all} containers in virtual time. Each host, for one new container somewhere:");
    eprintln!("  processor time without the kernel  {:>8.2} ms", time.as_secs_f64() * 1000.0);
    eprintln!("  traffic                            {:>8.2} kB", bytes as f64 / 1000.0);
}
