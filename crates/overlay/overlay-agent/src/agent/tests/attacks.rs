//! An attacker who can capture and send datagrams, but does not know the key.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::{SECOND, assert_all_alive, connect, disconnect};
use crate::agent::simulation::{Simulation, simulate};
use crate::transport::lan::Captured;

/// Runs a test with three hosts, and the datagrams with which they have found each other.
fn with_captured(test: impl AsyncFnOnce(&mut Simulation, Vec<Captured>)) {
    simulate(0, 3, async |simulation| {
        simulation.lan.capture();
        for host in 0..3 {
            (0..3).for_each(|number| connect(simulation, host, number));
        }
        simulation.settle(SECOND * 3).await;
        let captured = simulation.lan.captured();
        assert!(captured.len() > 20);
        test(simulation, captured).await;
    });
}

/// Returns the number of datagrams that all agents have refused.
async fn count_refused(simulation: &Simulation) -> usize {
    let mut refused = 0;
    for host in 0..3 {
        refused += simulation.status(host).await.refused_datagrams.values().sum::<u64>();
    }
    refused as usize
}

/// Sends the datagrams, and checks that nothing changes. Returns how many datagrams were refused.
async fn inject(simulation: &Simulation, datagrams: &[Captured]) -> usize {
    let before = count_refused(simulation).await;
    datagrams.iter().for_each(|datagram| simulation.lan.inject(datagram.clone()));
    for _ in 0..50 {
        sleep(Duration::from_millis(20)).await;
        assert_eq!(simulation.difference(), None);
    }
    for host in 0..3 {
        assert_all_alive(simulation, host).await;
    }
    count_refused(simulation).await - before
}

#[test]
fn captured_datagrams_change_nothing() {
    with_captured(async |simulation, captured| {
        connect(simulation, 0, 3);
        disconnect(simulation, 1, 0);
        simulation.settle(SECOND).await;
        assert_eq!(inject(simulation, &captured).await, captured.len());
    });
}

#[test]
fn datagrams_that_were_captured_before_a_restart_change_nothing() {
    with_captured(async |simulation, captured| {
        (0..3).for_each(|host| disconnect(simulation, host, 0));
        simulation.settle(SECOND).await;
        for host in 0..3 {
            simulation.start(host).await;
        }
        sleep(SECOND * 4).await;
        // The agents answer the unknown senders. These answers are refused, too.
        assert!(inject(simulation, &captured).await >= captured.len());
    });
}

#[test]
fn truncated_extended_and_random_datagrams_change_nothing() {
    with_captured(async |simulation, captured| {
        let mut rng = StdRng::seed_from_u64(0);
        let mut changed = vec![];
        for (datagram, from, to) in captured {
            changed.push((datagram[..rng.random_range(0..datagram.len())].to_vec(), from, to));
            changed.push(([&datagram[..], &vec![0; rng.random_range(1..70_000)]].concat(), from, to));
            changed.push(((0..rng.random_range(0..1500)).map(|_| rng.random()).collect(), from, to));
        }
        assert_eq!(inject(simulation, &changed).await, changed.len());
    });
}
