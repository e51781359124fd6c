//! Tests with many hosts or endpoints, which take seconds each.

use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{AT_ONCE, SECOND, connect, disconnect, with_containers};
use crate::agent::simulation::{Simulation, simulate};

/// Connects `count` containers on each of the `hosts`, and waits until all hosts know them.
async fn connect_many(simulation: &Simulation, hosts: Range<usize>, count: u16) {
    for host in hosts {
        (0..count).for_each(|number| connect(simulation, host, number));
    }
    simulation.settle(SECOND * 3).await;
}

#[test]
#[ignore = "slow: make test-slow"]
fn hosts_that_join_at_the_same_time_find_each_other() {
    simulate(0, 25, async |simulation| {
        let start = Instant::now();
        connect_many(simulation, 0..25, 3).await;
        eprintln!("25 hosts have found each other after {:?}", start.elapsed());
        let before = simulation.status(3).await.sent_bytes;
        sleep(SECOND * 10).await;
        let sent = simulation.status(3).await.sent_bytes - before;
        eprintln!("each host of 25 in one network sends {} bytes per second", sent / 10);
    });
}

#[test]
#[ignore = "slow: make test-slow"]
fn a_host_joins_a_network_with_thousands_of_endpoints() {
    simulate(0, 3, async |simulation| {
        connect_many(simulation, 0..1, 2000).await;
        connect_many(simulation, 1..2, 1000).await;
        let start = Instant::now();
        connect_many(simulation, 2..3, 1).await;
        eprintln!("joined a network with 3000 endpoints after {:?}", start.elapsed());
    });
}

#[test]
#[ignore = "slow: make test-slow"]
fn a_host_that_joins_does_not_receive_all_endpoints_from_each_host() {
    simulate(0, 25, async |simulation| {
        connect_many(simulation, 0..24, 50).await;
        let before = simulation.status(24).await.received_bytes;
        connect(simulation, 24, 0);
        simulation.settle(SECOND).await;
        let received = simulation.status(24).await.received_bytes - before;
        assert!(received < 500_000, "{received} bytes");
    });
}

#[test]
#[ignore = "slow: make test-slow"]
fn no_host_seems_dead_after_a_burst_of_changes() {
    with_containers(10, async |simulation| {
        for number in 1..=200 {
            connect(simulation, 3, number);
            sleep(Duration::from_millis(1)).await;
        }
        for _ in 0..100 {
            sleep(Duration::from_millis(100)).await;
            for host in 0..10 {
                // By chance, a heartbeat is late in one of 100 runs. chitchat would skip a dead host for much longer.
                assert!(simulation.status(host).await.hosts.iter().all(|other| other.silence_seconds < 2.0));
            }
        }
        assert_eq!(simulation.difference(), None);
    });
}

#[test]
#[ignore = "slow: make test-slow"]
fn nothing_changes_for_the_others_while_an_agent_restarts() {
    simulate(0, 4, async |simulation| {
        connect_many(simulation, 0..4, 900).await;
        let kernels = simulation.kernels.clone();
        let count_writes = || kernels.iter().map(|kernel| kernel.state().writes).sum::<usize>();
        for number in 2000..2003 {
            let before = count_writes();
            simulation.start(2).await;
            sleep(SECOND * 4).await;
            assert_eq!(count_writes(), before);

            connect(simulation, 2, number);
            sleep(AT_ONCE).await;
            assert_eq!(simulation.difference(), None);
        }
    });
}

#[test]
#[ignore = "slow: make test-slow"]
fn forgotten_hosts_return_completely_when_a_partition_heals() {
    for pause in [5, 15, 40] {
        simulate(0, 8, async |simulation| {
            connect_many(simulation, 0..8, 3).await;
            simulation.partition(|host| host >= 4);
            sleep(SECOND * (4 + pause)).await;
            for host in [0, 7] {
                assert_eq!(simulation.status(host).await.hosts.iter().filter(|other| !other.down).count(), 3);
            }

            connect(simulation, 2, 5);
            disconnect(simulation, 6, 0);
            sleep(SECOND).await;
            simulation.partition(|_| false);
            simulation.settle(SECOND * 5).await;
        });
    }
}
