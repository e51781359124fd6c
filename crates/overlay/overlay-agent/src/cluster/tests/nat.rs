//! Hosts behind NAT, and hosts whose address changes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use agent_protocol::OverlayDefinition;

use super::SECOND;
use super::lab::{KEY, Lab, LabHost, definition, new_state};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::host::{OwnAddresses, wireguard_address};

/// The address that both hosts behind NAT have in their own networks.
const PRIVATE: ([u8; 4], u16) = ([192, 168, 1, 2], 4794);

/// Adds a host that is known by its WireGuard address.
fn add_host(lab: &mut Lab) -> usize {
    let state = new_state();
    let address = SocketAddr::new(wireguard_address(state.id).into(), 4794);
    lab.hosts.push(LabHost { address, local: BTreeMap::new(), agent: None, state });
    lab.hosts.len() - 1
}

/// Starts a host's agent behind a router with NAT.
async fn start_behind_nat(lab: &mut Lab, number: usize, is_known: bool) {
    let text = format!("{KEY}\nname = 'host{number}'\nseeds = ['192.0.2.1']");
    let host = &mut lab.hosts[number];
    let router = ([203, 0, 113, u8::try_from(number).unwrap()], 1024);
    let interface = lab.lan.interface_with_tunnel(router.into(), Some(host.address));
    let own = OwnAddresses { underlay: PRIVATE.into(), tunnel: Some(host.address.ip()), is_behind_nat: is_known };
    let config = Config::parse(&text).unwrap();
    host.agent = None;
    let mut agent = Cluster::start_on(interface, own, &config, host.state.clone()).await.unwrap();
    agent.publish(&host.local).await.unwrap();
    host.agent = Some(agent);
}

/// The seeds have no WireGuard, so they only answer the hosts behind NAT.
#[tokio::test(start_paused = true)]
async fn two_hosts_with_the_same_address_behind_different_nats_are_told_apart() {
    let mut lab = Lab::new(2).await;
    let hosts = [add_host(&mut lab), add_host(&mut lab)];
    for host in hosts {
        start_behind_nat(&mut lab, host, false).await;
        assert!(!lab.agent(host).needs_wireguard_address(), "no other host has answered yet");
    }
    lab.run(SECOND * 3).await;
    assert!(hosts.iter().all(|host| !lab.agent(*host).needs_wireguard_address()), "they have no encrypted network");
    let problems = lab.agent(0).problems();
    assert!(problems.iter().any(|problem| problem.msg.contains("(192.168.1.2) is behind NAT")), "{problems:?}");

    for host in hosts {
        let network = OverlayDefinition { encrypted: true, ..OverlayDefinition::new(7, &definition(7)) };
        lab.agent(host).define_network(network);
        assert!(lab.agent(host).needs_wireguard_address());
    }

    for host in hosts {
        start_behind_nat(&mut lab, host, true).await;
    }
    for host in 0..4 {
        lab.create(host, 7, 0..3).await;
    }
    lab.settle(SECOND * 10).await;
    // Until the earlier address is forgotten.
    lab.run(SECOND * 3).await;
    for host in hosts {
        assert!(!lab.agent(host).needs_wireguard_address());
        assert_eq!(lab.agent(host).problems(), []);
    }
    assert_eq!(lab.agent(0).problems(), []);
}

#[tokio::test(start_paused = true)]
async fn containers_of_an_encrypted_network_stay_connected_when_the_address_of_their_host_changes() {
    let mut lab = Lab::new(4).await;
    for host in 0..4 {
        lab.create(host, 7, 0..3).await;
        let id = lab.hosts[host].state.id;
        lab.hosts[host].local.get_mut(&7).unwrap().vtep = wireguard_address(id).into();
        lab.publish(host).await;
    }
    lab.settle(SECOND * 3).await;
    for address in [[198, 51, 100, 7], [192, 0, 2, 99], [198, 51, 100, 7]] {
        lab.hosts[3].address = (address, 4794).into();
        lab.start(3, KEY).await;
        for _ in 0..200 {
            lab.run(Duration::from_millis(20)).await;
            let restarted = lab.hosts[3].agent.take();
            assert_eq!(lab.difference(), None);
            lab.hosts[3].agent = restarted;
        }
        assert_eq!(lab.difference(), None);
        assert_eq!(lab.agent(0).members.others().count(), 3, "the earlier address is forgotten");
    }
}
