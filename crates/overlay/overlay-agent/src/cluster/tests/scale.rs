//! Tests with many hosts or endpoints, which take seconds each.

use std::time::Duration;

use super::SECOND;
use super::lab::{self, KEY, Lab};

#[tokio::test(start_paused = true)]
async fn hosts_that_join_at_the_same_time_find_each_other() {
    let mut lab = Lab::new(25).await;
    for host in 0..25 {
        lab.create(host, 7, 0..3).await;
    }
    let time = lab.settle(SECOND * 3).await;
    eprintln!("25 hosts have found each other after {time:?}");
    let before = lab.agent(3).members.statistics().sent;
    lab.run(SECOND * 10).await;
    let sent = lab.agent(3).members.statistics().sent - before;
    eprintln!("each host of 25 in one network sends {} bytes per second", sent / 10);
}

#[tokio::test(start_paused = true)]
async fn a_host_joins_a_network_with_thousands_of_endpoints() {
    let mut lab = Lab::new(3).await;
    lab.create(0, 7, 0..2000).await;
    lab.create(1, 7, 0..1000).await;
    lab.settle(SECOND * 3).await;
    lab.create(2, 7, 0..1).await;
    let time = lab.settle(SECOND * 3).await;
    eprintln!("joined a network with 3000 endpoints after {time:?}");
}

#[tokio::test(start_paused = true)]
async fn a_host_that_joins_does_not_receive_all_endpoints_from_each_host() {
    let mut lab = Lab::new(25).await;
    for host in 0..24 {
        lab.create(host, 7, 0..50).await;
    }
    lab.settle(SECOND * 3).await;
    let before = lab.agent(24).members.statistics().received;
    lab.create(24, 7, 0..1).await;
    lab.settle(SECOND).await;
    let received = lab.agent(24).members.statistics().received - before;
    assert!(received < 500_000, "{received} bytes");
}

#[tokio::test(start_paused = true)]
async fn no_host_seems_dead_after_a_burst_of_changes() {
    let mut lab = Lab::new(10).await;
    (0..10).for_each(|host| lab.add_endpoint(host, 7, lab::mac(7, host as u16, 0), lab::ip(host as u16, 0)));
    for host in 0..10 {
        lab.publish(host).await;
    }
    lab.settle(SECOND * 3).await;
    for endpoint in 1..=200 {
        lab.create(3, 7, [endpoint]).await;
        lab.run(Duration::from_millis(1)).await;
    }
    for _ in 0..100 {
        lab.run(Duration::from_millis(100)).await;
        for host in 0..10 {
            // By chance, a heartbeat is late in one of 100 runs. chitchat would skip a dead host for much longer.
            let members = &lab.agent(host).members;
            assert!(members.others().all(|other| members.heartbeat_age(other) < SECOND * 2));
        }
    }
    assert_eq!(lab.difference(), None);
}

#[tokio::test(start_paused = true)]
async fn nothing_changes_for_the_others_while_an_agent_restarts() {
    let mut lab = Lab::new(4).await;
    for host in 0..4 {
        lab.create(host, 7, 0..900).await;
    }
    lab.settle(SECOND * 3).await;
    for _ in 0..3 {
        lab.start(2, KEY).await;
        for _ in 0..200 {
            lab.run(Duration::from_millis(20)).await;
            let restarted = lab.hosts[2].agent.take();
            assert_eq!(lab.difference(), None);
            lab.hosts[2].agent = restarted;
        }
        assert_eq!(lab.difference(), None);
        lab.create(2, 7, [2000]).await;
        lab.settle(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_hosts_return_completely_when_a_partition_heals() {
    for pause in [5, 15, 40] {
        let mut lab = Lab::new(8).await;
        for host in 0..8 {
            lab.create(host, 7, 0..3).await;
        }
        lab.settle(SECOND * 3).await;
        lab.cut_between(0..4, 4..8, true);
        lab.run(SECOND * 4).await;
        for host in 0..8 {
            let others = if host < 4 { 4..8 } else { 0..4 };
            // A host on the same side of the partition may also seem unreachable for a moment. The real agent pings
            // such a host before forgetting it.
            for other in others {
                let other = lab.hosts[other].address;
                let members = &lab.agent(host).members;
                assert!(members.others().any(|host| host.address == other && !members.is_alive(host)));
                lab.agent(host).forget(other);
            }
        }
        lab.run(SECOND * pause).await;
        assert!(lab.agent(0).members.others().count() == 3 && lab.agent(7).members.others().count() == 3);
        lab.create(2, 7, [5]).await;
        lab.hosts[6].local.get_mut(&7).unwrap().endpoints.pop_first();
        lab.publish(6).await;
        lab.run(SECOND).await;
        lab.cut_between(0..4, 4..8, false);
        lab.settle(SECOND * 5).await;
    }
}
