//! Random sequences of what can happen to a cluster, on a network that loses, delays and duplicates packets.
//! Afterwards, the tables of all kernels are exact, all hosts agree on the networks, and no agent reports a problem.
//!
//! A seed repeats the steps, but not the gossip: chitchat and the agent have generators of their own. So a failure may
//! need several runs of its seed.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::{AT_ONCE, NONE, SECOND, definitions, problems};
use crate::agent::simulation::{Simulation, container_address, simulate};
use crate::networks::Vni;
use crate::transport::lan::Conditions;

/// Selects other seeds, one or a range:
/// `OVERLAY_AGENT_SEEDS=0..1000 cargo test -p overlay-agent --lib -- --ignored random::small`.
const VARIABLE: &str = "OVERLAY_AGENT_SEEDS";

/// Something that happens to a host, or to the network.
#[derive(Debug)]
enum Step {
    /// Connects the containers with these numbers.
    Connect(Vni, Range<u8>),
    /// Disconnects the containers whose positions are the bits that are set.
    Disconnect(Vni, u64),
    /// Creates the network with this number, which has no containers, with a UDP port.
    Create(u8, u16),
    Remove(u8),
    FlushEntries,
    Kill,
    Stop,
    Start,
    Stall(Duration),
    SwitchOff,
    /// Separates the hosts whose numbers are the bits that are set from the others.
    Partition(u64),
}

#[test]
#[ignore = "thousands of cases: make test-more"]
fn small_clusters_end_with_exact_tables() {
    run_seeds(0..4, &(2..=5));
}

mod scale {
    #[test]
    #[ignore = "slow: make test-slow"]
    fn many_small_clusters_end_with_exact_tables() {
        super::run_seeds(4..50, &(2..=5));
    }

    #[test]
    #[ignore = "slow: make test-slow"]
    fn large_clusters_end_with_exact_tables() {
        super::run_seeds(0..4, &(6..=25));
    }
}

fn run_seeds(default: Range<u64>, hosts: &RangeInclusive<usize>) {
    let seeds = std::env::var(VARIABLE).map_or(default, |seeds| match seeds.split_once("..") {
        Some((first, end)) => first.parse().unwrap()..end.parse().unwrap(),
        None => seeds.parse().map(|seed| seed..seed + 1).unwrap(),
    });
    for seed in seeds {
        eprintln!("{VARIABLE}={seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        simulate(seed, rng.random_range(hosts.clone()), async |simulation| {
            run_steps(simulation, &mut rng).await;
            check(simulation).await;
        });
    }
}

async fn run_steps(simulation: &mut Simulation, rng: &mut StdRng) {
    let conditions = Conditions {
        delay: Duration::from_millis(rng.random_range(0..50)),
        loss: rng.random_range(0.0..0.2),
        lateness: rng.random_range(0.0..0.1),
        duplication: rng.random_range(0.0..0.1),
    };
    let (hosts, networks) = (simulation.kernels.len(), rng.random_range(1..=5));
    eprintln!("  {hosts} hosts, {conditions:?}");
    simulation.lan.set_conditions(conditions);

    for _ in 0..rng.random_range(20..80) {
        let (host, step) = (rng.random_range(0..hosts), Step::random(rng, networks));
        let pause = Duration::from_millis(if rng.random_bool(0.1) { 5000 } else { rng.random_range(0..500) });
        eprintln!("  host{host}: {step:?}, then {pause:?}");
        step.perform(simulation, host).await;
        sleep(pause).await;
    }
}

/// Ends all outages, and checks that the cluster recovers.
async fn check(simulation: &mut Simulation) {
    let hosts = simulation.kernels.len();
    simulation.partition(|_| false);
    for host in 0..hosts {
        if !simulation.is_running(host) {
            simulation.start(host).await;
        }
    }
    // Packets are still lost. The limit is below `RESTART_GRACE_PERIOD`, which would hide stale entries.
    simulation.settle(SECOND * 40).await;

    simulation.lan.set_conditions(Conditions::default());
    sleep(SECOND * 10).await;
    assert_eq!(simulation.difference(), None);
    definitions::check_and_resolve_conflicts(simulation).await;
    for host in 0..hosts {
        let status = simulation.examine(host).await;
        assert_eq!(problems(&status), NONE, "host{host}");
        assert_eq!(status.hosts.len(), hosts - 1, "host{host}");
    }

    for (host, kernel) in simulation.kernels.iter().enumerate() {
        kernel.networks().into_iter().for_each(|vni| kernel.connect(vni, container_address(vni, host, 200)));
    }
    simulation.settle(AT_ONCE).await;
}

impl Step {
    fn random(rng: &mut StdRng, networks: Vni) -> Self {
        let (vni, first) = (rng.random_range(1..=networks), rng.random_range(0..40));
        match rng.random_range(0..24) {
            0..7 => Self::Connect(vni, first..first + rng.random_range(1..20)),
            7..9 => Self::Disconnect(vni, rng.random()),
            9..11 => Self::Disconnect(vni, u64::MAX),
            11 => Self::FlushEntries,
            12 => Self::Kill,
            13 => Self::Stop,
            14..16 => Self::Start,
            16 => Self::Stall(Duration::from_millis(rng.random_range(100..4000))),
            17 => Self::SwitchOff,
            18 => Self::Partition(rng.random()),
            19 => Self::Partition(0),
            20..23 => Self::Create(rng.random_range(0..definitions::NETWORKS), rng.random_range(4000..4003)),
            _ => Self::Remove(rng.random_range(0..definitions::NETWORKS)),
        }
    }

    async fn perform(self, simulation: &mut Simulation, host: usize) {
        let kernel = simulation.kernels[host].clone();
        match self {
            Self::Connect(vni, numbers) => {
                numbers.for_each(|number| kernel.connect(vni, container_address(vni, host, number.into())));
            }
            Self::Disconnect(vni, bits) => {
                let selected = kernel.containers(vni).into_iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
                selected.for_each(|(_, address)| kernel.disconnect(vni, address));
            }
            Self::Create(number, port) => definitions::create(simulation, host, number, port).await,
            Self::Remove(number) => definitions::remove(simulation, host, number).await,
            Self::FlushEntries => kernel.flush_entries(),
            Self::Kill => simulation.kill(host).await,
            Self::Stop => simulation.stop(host).await,
            Self::Start => simulation.start(host).await,
            Self::Stall(time) => simulation.stall(host, time),
            Self::SwitchOff => simulation.switch_off(host).await,
            Self::Partition(bits) => simulation.partition(|host| bits >> host & 1 == 1),
        }
    }
}
