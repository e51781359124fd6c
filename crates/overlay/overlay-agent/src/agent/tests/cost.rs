//! Measures what a container's start and a change of its health cost the agents, on simulated kernels:
//! `make bench-overlay`.
//!
//! All agents run in one thread and in virtual time. A change is made between two ticks of their timers, so the
//! thread's CPU time and the captured datagrams belong to that change alone.

use std::net::IpAddr;
use std::ops::{Add, Range};
use std::time::Duration;

use model::Readiness;
use nix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep, sleep_until};

use super::{SECOND, VNI, connect};
use crate::agent::simulation::{Simulation, container_address, container_id, simulate};
use crate::transport::lan::Conditions;

/// The simulation's time grows at least with the square of this number. 300 hosts need over 24 minutes and 13 GB.
const HOSTS: usize = 100;
const CONTAINERS: u16 = 50;
/// How long a datagram takes. The delay separates the sender's work from the receivers' work.
const DELAY: Duration = Duration::from_millis(2);
/// The resolution of the virtual time.
const STEP: Duration = Duration::from_millis(1);
/// The agents' timers tick at multiples of this time.
const TICK: Duration = Duration::from_millis(50);
/// The time after a tick in which the exchanges that it has begun are over.
const AFTER_TICK: Duration = Duration::from_millis(15);

/// What a change costs.
#[derive(Clone, Copy, Default)]
struct Cost {
    /// The CPU time on the container's host.
    sender: Duration,
    /// The CPU time on each other host.
    receiver: Duration,
    /// The UDP payload that each other host receives.
    bytes: usize,
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            sender: self.sender + other.sender,
            receiver: self.receiver + other.receiver,
            bytes: self.bytes + other.bytes,
        }
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap().into()
}

/// Gives a container the names that `dnsname` gives: a name, an alias and the short id, each also with the domain.
fn add_names(simulation: &Simulation, host: usize, address: IpAddr) {
    let id = container_id(address);
    let names = [format!("shop-web-{}", &id[58..]), "web".to_owned(), id[..12].to_owned()];
    let with_domain = names.clone().map(|name| format!("{name}.dns.podman"));
    simulation.names[host].local.borrow_mut().insert(address, [names, with_domain].concat());
    simulation.names[host].changed.notify_one();
}

fn set_readiness(simulation: &Simulation, host: usize, address: IpAddr, readiness: Readiness) {
    simulation.names[host].readiness.borrow_mut().insert(address, readiness);
    simulation.names[host].changed.notify_one();
}

/// Connects containers on all hosts, and waits until each host knows all of them.
async fn connect_everywhere(simulation: &Simulation, numbers: Range<u16>) {
    for host in 0..HOSTS {
        for number in numbers.clone() {
            add_names(simulation, host, container_address(VNI, host, number));
            connect(simulation, host, number);
        }
    }
    simulation.settle(SECOND * 60).await;
}

/// Makes a `change` on one host, and follows its gossip message until all other hosts have written it. `start` is the
/// time at which the agents have started. Returns `None` if other traffic has disturbed the measurement.
async fn measure(simulation: &Simulation, start: Instant, change: impl FnOnce()) -> Option<Cost> {
    // Skip a tick, so that the agent's pause after its previous message is over.
    let ticks = (start.elapsed().as_millis() / TICK.as_millis()) as u32 + 2;
    sleep_until(start + TICK * ticks + AFTER_TICK).await;
    let count_writes = || simulation.names.iter().map(|names| names.writes.get()).sum::<usize>();
    let writes_before = count_writes();
    let deadline = Instant::now() + SECOND;
    simulation.lan.capture();
    change();

    let mut cost = Cost::default();
    while count_writes() < writes_before + HOSTS - 1 {
        assert!(Instant::now() < deadline, "the change has not reached all hosts");
        let time_before = thread_cpu_time();
        sleep(STEP).await;
        let time = thread_cpu_time() - time_before;
        if count_writes() == writes_before {
            cost.sender += time;
        } else {
            cost.receiver += time / (HOSTS as u32 - 1);
        }
    }

    let datagrams = simulation.lan.captured();
    cost.bytes = datagrams.iter().map(|(datagram, ..)| datagram.len()).sum::<usize>() / (HOSTS - 1);
    (datagrams.len() == HOSTS - 1).then_some(cost)
}

fn print_medians(what: &str, costs: &[Cost]) {
    assert!(costs.len() > HOSTS / 2, "only {} of {HOSTS} measurements were undisturbed", costs.len());
    let median = |value: fn(&Cost) -> f64| {
        let mut values = Vec::from_iter(costs.iter().map(value));
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    let sender = median(|cost| cost.sender.as_secs_f64() * 1000.0);
    let receiver = median(|cost| cost.receiver.as_secs_f64() * 1000.0);
    let bytes = median(|cost| cost.bytes as f64);
    eprintln!("  {what:<18} {sender:>11.3} ms {receiver:>17.3} ms {bytes:>20} bytes  ({} changes)", costs.len());
}

#[test]
#[ignore = "a measurement"]
fn cost_of_a_start_and_of_a_change_of_health() {
    simulate(0, HOSTS, async |simulation| {
        let start = Instant::now();
        simulation.lan.set_conditions(Conditions { delay: DELAY, ..Conditions::default() });
        // The hosts find each other with one container each. With all of them, the simulation of this takes ten times
        // as long.
        connect_everywhere(simulation, 0..1).await;
        connect_everywhere(simulation, 1..CONTAINERS).await;
        // The first measurements of the paths are over after this time.
        sleep(SECOND * 10).await;

        let mut starts = Vec::new();
        let mut health_changes = Vec::new();
        for host in 0..HOSTS {
            let address = container_address(VNI, host, CONTAINERS);
            // A start takes two messages, because the address does not wait for `dnsname`.
            let connected = measure(simulation, start, || connect(simulation, host, CONTAINERS)).await;
            simulation.names[host].readiness.borrow_mut().insert(address, Readiness::Starting);
            let named = measure(simulation, start, || add_names(simulation, host, address)).await;
            starts.extend(connected.zip(named).map(|(connected, named)| connected + named));

            let pass_check = || set_readiness(simulation, host, address, Readiness::Ready);
            health_changes.extend(measure(simulation, start, pass_check).await);
        }
        assert_eq!(simulation.difference(), None);

        eprintln!("The agents of {HOSTS} simulated hosts with {} containers:", HOSTS * usize::from(CONTAINERS));
        eprintln!(
            "  {:<18} {:>14} {:>20} {:>26}",
            "", "CPU, its host", "CPU, each other host", "gossip to each other host"
        );
        print_medians("start", &starts);
        print_medians("change of health", &health_changes);
    });
}
