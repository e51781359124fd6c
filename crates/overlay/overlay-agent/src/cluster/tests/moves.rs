//! Endpoints on two hosts that have the same MAC or IP address.

use std::collections::BTreeSet;
use std::time::Duration;

use super::SECOND;
use super::lab::{KEY, Lab, ip, mac};
use crate::networks::RemoteEndpoint;
use crate::transport::lan::Conditions;

/// Returns the host on which an agent looks for the endpoint 0 of host 0.
fn found_by(lab: &mut Lab, host: usize) -> Option<String> {
    let endpoint = lab.agent(host).remote()[&7].endpoints.get(&mac(7, 0, 0)).cloned();
    endpoint.map(|RemoteEndpoint { vtep, endpoint }| {
        assert_eq!(endpoint.addresses, BTreeSet::from([ip(0, 0)]));
        vtep.to_string()
    })
}

#[tokio::test(start_paused = true)]
async fn a_container_that_has_moved_is_found_on_its_new_host() {
    let mut lab = Lab::new(4).await;
    for host in 0..3 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 3).await;
    // Host 3 has the network already in the second round only.
    for (to, address) in [(3, "192.0.2.4"), (1, "192.0.2.2"), (3, "192.0.2.4"), (2, "192.0.2.3")] {
        lab.add_endpoint(to, 7, mac(7, 0, 0), ip(0, 0));
        lab.publish(to).await;
        lab.run(SECOND * 2).await;
        for host in 0..4 {
            if host == to || !lab.hosts[host].local.contains_key(&7) {
                continue;
            }
            assert_eq!(found_by(&mut lab, host).as_deref(), Some(address), "host{host}");
        }
        assert_eq!(found_by(&mut lab, to), None, "it is on this host");
        let id = &lab.hosts[0].local[&7].endpoints[&mac(7, 0, 0)].names[0][..12];
        let msg = format!("{id} on this host has lost its address 10.0.0.0 to web on host{to}");
        let problems = lab.agent(0).problems();
        assert!(problems.iter().any(|problem| problem.msg.contains(&msg)), "{problems:?}");

        // The restart of an agent does not make its endpoint newer.
        lab.start(0, KEY).await;
        lab.run(SECOND * 2).await;
        assert_eq!(found_by(&mut lab, 0).as_deref(), Some(address));
        for host in (1..3).filter(|host| *host != to) {
            assert_eq!(found_by(&mut lab, host).as_deref(), Some(address), "host{host}");
        }
        if to == 1 {
            // The old host deletes the container later.
            lab.hosts[3].local.get_mut(&7).unwrap().endpoints.remove(&mac(7, 0, 0));
            lab.publish(3).await;
            lab.run(SECOND).await;
        }
    }
    for host in 0..4 {
        if host != 2 {
            lab.hosts[host].local.get_mut(&7).unwrap().endpoints.remove(&mac(7, 0, 0));
            lab.publish(host).await;
        }
    }
    lab.run(SECOND).await;
    assert_eq!(lab.difference(), None);
    assert_eq!(lab.agent(0).problems(), []);
}

/// With a delay, the hosts are known before their endpoints.
#[tokio::test(start_paused = true)]
async fn a_container_that_has_moved_stays_on_its_new_host_when_the_agent_there_is_restarted() {
    let mut lab = Lab::new(3).await;
    lab.lan.set_conditions(Conditions { delay: Duration::from_millis(30), ..Conditions::default() });
    lab.create(0, 7, [1]).await;
    for host in [2, 1] {
        lab.add_endpoint(host, 7, mac(7, 0, 0), ip(0, 0));
        lab.publish(host).await;
        lab.run(SECOND * 3).await;
    }
    assert_eq!(found_by(&mut lab, 0).as_deref(), Some("192.0.2.2"));

    lab.start(1, KEY).await;
    lab.run(SECOND * 3).await;
    assert_eq!(found_by(&mut lab, 0).as_deref(), Some("192.0.2.2"));
}

#[tokio::test(start_paused = true)]
async fn an_ip_address_belongs_to_the_newer_container() {
    let mut lab = Lab::new(3).await;
    for host in 0..3 {
        lab.create(host, 7, 0..2).await;
    }
    lab.settle(SECOND * 3).await;
    lab.add_endpoint(1, 7, mac(7, 1, 9), ip(0, 0));
    lab.publish(1).await;
    lab.run(Duration::from_secs(1)).await;
    let endpoints = &lab.agent(2).remote()[&7].endpoints;
    assert_eq!(endpoints[&mac(7, 1, 9)].endpoint.addresses, BTreeSet::from([ip(0, 0)]));
    assert_eq!(endpoints[&mac(7, 0, 0)].endpoint.addresses, BTreeSet::new(), "its MAC address is still there");
    for (host, older, newer) in [(0, "this host", "host1"), (1, "host0", "this host"), (2, "host0", "host1")] {
        let problems = lab.agent(host).problems();
        let msg = format!("on {older} has lost its address 10.0.0.0 to web on {newer}");
        assert!(matches!(&problems[..], [problem] if problem.msg.ends_with(&msg)), "{problems:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_hosts_choose_the_same_of_two_containers_that_were_created_at_the_same_time() {
    let mut lab = Lab::new(4).await;
    for host in 0..4 {
        lab.create(host, 7, 1..2).await;
    }
    lab.settle(SECOND * 3).await;
    lab.add_endpoint(0, 7, mac(7, 0, 0), ip(0, 0));
    lab.add_endpoint(1, 7, mac(7, 0, 0), ip(0, 0));
    lab.publish(0).await;
    lab.publish(1).await;
    lab.run(SECOND * 2).await;
    let found: Vec<Option<String>> = (0..4).map(|host| found_by(&mut lab, host)).collect();
    let second = Some("192.0.2.2".to_owned());
    assert_eq!(found, [second.clone(), None, second.clone(), second]);
}
