//! An attacker who can capture and send datagrams, but does not know the key.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::SECOND;
use super::lab::{KEY, Lab};
use crate::transport::lan::Captured;

async fn three_hosts() -> Lab {
    let mut lab = Lab::new(3).await;
    lab.lan.capture();
    for host in 0..3 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab
}

/// Returns the number of datagrams that all agents have refused.
fn refused(lab: &Lab) -> u64 {
    let agents = lab.hosts.iter().filter_map(|host| host.agent.as_ref());
    agents.flat_map(|agent| agent.members.statistics().rejected.into_values()).sum()
}

/// Sends the datagrams, and checks that nothing changes. Returns how many datagrams were refused.
async fn inject(lab: &mut Lab, datagrams: Vec<Captured>) -> u64 {
    let before = refused(lab);
    datagrams.into_iter().for_each(|datagram| lab.lan.inject(datagram));
    for _ in 0..50 {
        lab.run(Duration::from_millis(20)).await;
        assert_eq!(lab.difference(), None);
    }
    assert!((0..3).all(|host| lab.silent(host).is_empty()));
    refused(lab) - before
}

#[tokio::test(start_paused = true)]
async fn captured_datagrams_change_nothing() {
    let mut lab = three_hosts().await;
    let captured = lab.lan.captured();
    lab.create(0, 7, [3, 4]).await;
    lab.hosts[1].local.get_mut(&7).unwrap().endpoints.pop_first();
    lab.publish(1).await;
    lab.settle(SECOND).await;
    let number = captured.len() as u64;
    assert!(number > 20);
    assert_eq!(inject(&mut lab, captured).await, number);
}

#[tokio::test(start_paused = true)]
async fn datagrams_that_were_captured_before_a_restart_change_nothing() {
    let mut lab = three_hosts().await;
    let captured = lab.lan.captured();
    for host in 0..3 {
        lab.hosts[host].local.get_mut(&7).unwrap().endpoints.pop_first();
        lab.start(host, KEY).await;
    }
    lab.settle(SECOND * 3).await;
    lab.run(SECOND * 3).await;
    let number = captured.len() as u64;
    // The agents answer the unknown senders. These answers are refused, too.
    assert!(inject(&mut lab, captured).await >= number);
}

#[tokio::test(start_paused = true)]
async fn truncated_extended_and_random_datagrams_change_nothing() {
    let mut rng = StdRng::seed_from_u64(0);
    let mut lab = three_hosts().await;
    let mut changed = vec![];
    for (datagram, from, to) in lab.lan.captured() {
        changed.push((datagram[..rng.random_range(0..datagram.len())].to_vec(), from, to));
        changed.push(([&datagram[..], &vec![0; rng.random_range(1..70_000)]].concat(), from, to));
        changed.push(((0..rng.random_range(0..1500)).map(|_| rng.random()).collect(), from, to));
    }
    let number = changed.len() as u64;
    assert_eq!(inject(&mut lab, changed).await, number);
}
