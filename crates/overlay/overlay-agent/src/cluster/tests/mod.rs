mod attacks;
mod catalog;
mod claims;
mod cost;
mod definitions;
mod ingress;
mod lab;
mod moves;
mod nat;
mod released;
mod scale;

use std::time::Duration;

use lab::{KEY, Lab, new_state};

use crate::cluster::Cluster;
use crate::config::Config;

const SECOND: Duration = Duration::from_secs(1);

impl Lab {
    /// Returns the names of the hosts that an agent believes to be unreachable.
    fn silent(&mut self, host: usize) -> Vec<String> {
        let members = &self.agent(host).members;
        members.others().filter(|host| !members.is_alive(host)).map(|host| host.announcement.name.clone()).collect()
    }

    fn cut_between(&self, one: impl Iterator<Item = usize>, other: impl Iterator<Item = usize> + Clone, cut: bool) {
        for host in one {
            for other in other.clone() {
                self.lan.cut(self.hosts[host].address.ip(), self.hosts[other].address.ip(), cut);
            }
        }
    }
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

/// The agent cancels [`Cluster::changed`] when the kernel reports a container of this host.
#[tokio::test(start_paused = true)]
async fn a_change_is_not_delayed_if_its_first_update_is_cancelled() {
    let mut lab = Lab::new(2).await;
    for host in 0..2 {
        lab.create(host, 7, 0..1).await;
    }
    lab.settle(SECOND * 3).await;
    lab.run(SECOND).await;
    lab.create(0, 7, [1]).await;
    tokio::time::sleep(super::gossip::schedule::CHAINED_PLUGINS_DELAY).await;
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
