mod attacks;
mod claims;
mod cost;
mod definitions;
mod ingress;
mod lab;
mod moves;
mod nat;
mod random;
mod released;

use std::net::SocketAddr;
use std::time::Duration;

use lab::{KEY, Lab, new_state};

use crate::cluster::Cluster;
use crate::config::Config;

const SECOND: Duration = Duration::from_secs(1);

impl Lab {
    /// Names of the hosts that an agent believes to be silent.
    fn silent(&mut self, host: usize) -> Vec<String> {
        let members = &self.agent(host).members;
        members.others().filter(|host| !members.is_alive(host)).map(|host| host.record.name.clone()).collect()
    }

    fn cut_between(&self, one: impl Iterator<Item = usize>, other: impl Iterator<Item = usize> + Clone, cut: bool) {
        for host in one {
            for other in other.clone() {
                self.lan.cut(self.hosts[host].address, self.hosts[other].address, cut);
            }
        }
    }
}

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
async fn a_host_receives_only_the_endpoints_of_its_own_networks() {
    let mut lab = Lab::new(3).await;
    lab.create(0, 7, 0..3).await;
    lab.create(1, 7, 0..3).await;
    lab.create(1, 8, 0..3).await;
    lab.create(2, 8, 0..3).await;
    lab.settle(SECOND * 3).await;
    let known = |lab: &mut Lab, host| -> Vec<u32> {
        lab.agent(host).members.others().flat_map(|host| host.endpoints.keys().copied()).collect()
    };
    assert_eq!(known(&mut lab, 0), [7]);
    assert_eq!(known(&mut lab, 1), [7, 8]);
    lab.hosts[1].local.remove(&8);
    lab.publish(1).await;
    lab.settle(SECOND).await;
    assert_eq!(known(&mut lab, 1), [7]);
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

/// The agent cancels [`Cluster::changed`] when the kernel tells about a container of this host.
#[tokio::test(start_paused = true)]
async fn a_change_is_not_delayed_if_its_first_update_is_cancelled() {
    let mut lab = Lab::new(2).await;
    for host in 0..2 {
        lab.create(host, 7, 0..1).await;
    }
    lab.settle(SECOND * 3).await;
    lab.run(SECOND).await;
    lab.create(0, 7, [1]).await;
    tokio::time::sleep(super::schedule::CHAIN_TIME).await;
    lab.agent(0).update().await;
    tokio::time::sleep(Duration::from_millis(1)).await;

    let moment = Duration::from_millis(1);
    let agent = lab.agent(1);
    agent.take_changes();
    let locked = agent.subscriptions.networks[&7].gossip.lock().await;
    tokio::time::timeout(moment, agent.changed()).await.unwrap_err();
    drop(locked);
    tokio::time::timeout(moment, agent.changed()).await.unwrap();
    assert_eq!(agent.remote()[&7].endpoints.len(), 2);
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
        tokio::time::sleep(Duration::from_millis(1)).await;
        for host in 0..10 {
            lab.agent(host).update().await;
        }
    }
    for _ in 0..100 {
        lab.run(Duration::from_millis(100)).await;
        for host in 0..10 {
            if !lab.silent(host).is_empty() {
                // By chance, no heartbeat of a host arrives for a moment (in one of 100 runs).
                lab.run(Duration::from_millis(500)).await;
                assert_eq!(lab.silent(host), [""; 0]);
            }
        }
    }
    assert_eq!(lab.difference(), None);
}

#[tokio::test(start_paused = true)]
async fn a_killed_agent_is_noticed_and_its_endpoints_stay_until_the_host_is_forgotten() {
    let mut lab = Lab::new(5).await;
    for host in 0..5 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab.hosts[4].agent = None;
    lab.run(SECOND * 3).await;
    for host in 0..4 {
        assert_eq!(lab.silent(host), ["host4"]);
    }
    // Longer than chitchat remembers the host.
    lab.run(SECOND * 30).await;
    assert_eq!(lab.difference(), None);

    let gone = lab.hosts[4].address;
    for host in 0..4 {
        lab.agent(host).forget(gone);
    }
    let containers = std::mem::take(&mut lab.hosts[4].local);
    lab.run(SECOND * 10).await;
    assert_eq!(lab.difference(), None);
    assert_eq!(lab.agent(0).members.others().count(), 3);

    lab.hosts[4].local = containers;
    lab.start(4, KEY).await;
    lab.settle(SECOND * 3).await;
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

/// Entries of complete hosts that an earlier process has written to the kernel are deleted if the new process does not
/// know them.
#[tokio::test(start_paused = true)]
async fn a_host_is_complete_only_when_all_its_endpoints_are_known() {
    let mut lab = Lab::new(4).await;
    for host in 0..4 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab.start_unpublished(2, KEY).await;
    for step in 0..100 {
        if step == 50 {
            lab.publish(2).await;
        }
        lab.run(Duration::from_millis(20)).await;
        let agent = lab.agent(2);
        let known = agent.remote().get(&7).map_or(0, |network| network.endpoints.len());
        assert!(known >= 3 * agent.complete_hosts().len(), "{known} after {step} steps");
    }
    assert_eq!(lab.agent(2).complete_hosts().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_host_that_has_lost_its_networks_while_the_agent_did_not_run_says_so() {
    let mut lab = Lab::new(3).await;
    for host in 0..3 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab.hosts[2].local.clear();
    let config = Config::parse(&format!("{KEY}\nname = 'host2'\nseeds = ['192.0.2.1']")).unwrap();
    let address = lab.hosts[2].address;
    lab.hosts[2].agent = None;
    // Nothing is published.
    let agent = Cluster::start_on(lab.lan.interface(address), address.into(), &config, new_state()).await.unwrap();
    lab.hosts[2].agent = Some(agent);
    lab.settle(SECOND * 3).await;
    assert_eq!(lab.agent(0).members.others().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_cluster_survives_a_restart_of_all_its_seeds() {
    let mut lab = Lab::new(6).await;
    for host in 0..6 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab.hosts[0].agent = None;
    lab.hosts[1].agent = None;
    lab.run(SECOND * 10).await;
    lab.create(5, 7, [9]).await;
    lab.start(0, KEY).await;
    lab.start(1, KEY).await;
    lab.settle(SECOND * 3).await;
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
            // Besides them, a host of the own side may seem silent for a moment: the agent pings it before it forgets
            // it.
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

#[tokio::test(start_paused = true)]
async fn a_host_that_one_other_cannot_reach_is_alive() {
    let mut lab = Lab::new(5).await;
    for host in 0..5 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    lab.cut_between(2..3, 3..4, true);
    for _ in 0..100 {
        lab.run(Duration::from_millis(200)).await;
        assert!(lab.silent(2).is_empty() && lab.silent(3).is_empty());
    }
    lab.create(2, 7, [9]).await;
    lab.settle(SECOND * 2).await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_rotated_while_the_agents_run() {
    const NEW: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";
    let old = KEY.strip_prefix("key = '").unwrap().strip_suffix('\'').unwrap();
    let mut lab = Lab::new(4).await;
    for host in 0..4 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    for keys in [format!("['{old}', '{NEW}']"), format!("['{NEW}', '{old}']"), format!("'{NEW}'")] {
        let config = crate::config::Config::parse(&format!("key = {keys}\nseeds = ['192.0.2.1']")).unwrap();
        for host in 0..4 {
            lab.agent(host).reload(&config);
            lab.create(host, 7, [lab.hosts[host].local[&7].endpoints.len() as u16]).await;
            lab.run(SECOND * 3).await;
            assert_eq!(lab.difference(), None);
            assert!((0..4).all(|host| lab.silent(host).is_empty()));
        }
    }
    assert_eq!(lab.agent(0).members.statistics().rejected.get(&crate::transport::Rejection::WrongKey), None);
}

#[tokio::test(start_paused = true)]
async fn a_host_with_another_key_is_reported() {
    let mut lab = Lab::new(2).await;
    lab.start(1, "key = 'AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA='").await;
    lab.create(0, 7, 0..3).await;
    lab.create(1, 7, 0..3).await;
    lab.run(SECOND * 4).await;
    let problems: Vec<String> = lab.agent(0).problems().into_iter().map(|problem| problem.msg).collect();
    assert_eq!(problems, ["192.0.2.2 uses another key", "seed 192.0.2.2 does not answer"]);
    assert!(lab.agent(0).remote()[&7].endpoints.is_empty());
}

/// With real sockets, in a new network namespace: on the machine, an agent may run or another run of this test.
#[test]
fn two_agents_find_each_other_over_udp() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    cnm_tests::Host::new().enter(|| runtime.block_on(find_each_other_over_udp()));
}

async fn find_each_other_over_udp() {
    let mut lab = Lab::new(2).await;
    lab.create(0, 7, 0..3).await;
    lab.create(1, 7, 0..3).await;
    let mut agents = vec![];
    for host in 1..=2_u8 {
        let text = format!("{KEY}\nname = 'host{host}'\naddress = '127.47.94.{host}'\nseeds = ['127.47.94.1']");
        let mut agent = Cluster::start(
            &Config::parse(&text).unwrap(),
            SocketAddr::from(([127, 47, 94, host], 4794)).into(),
            new_state(),
        )
        .await
        .unwrap();
        agent.publish(&lab.hosts[usize::from(host) - 1].local).await.unwrap();
        agents.push(agent);
    }
    let [one, other] = &mut agents[..] else { unreachable!("there are two") };
    let are_complete = |one: &Cluster, other: &Cluster| {
        [one, other].iter().all(|agent| agent.remote().get(&7).is_some_and(|network| network.endpoints.len() == 3))
    };
    let complete = async {
        while !are_complete(one, other) {
            tokio::select! {
                _ = one.changed() => {}
                _ = other.changed() => {}
            }
        }
    };
    tokio::time::timeout(SECOND * 30, complete).await.unwrap();
    assert_eq!(agents[0].members.others().map(|host| &host.record.name).collect::<Vec<_>>(), ["host2"]);
}
