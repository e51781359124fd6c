//! The gossip over real sockets.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cnm_tests::Host;
use model::Mac;
use overlay_agent::cluster::{Cluster, PersistentState};
use overlay_agent::config::Config;
use overlay_agent::networks::{EndpointDetails, LinkSettings, LocalNetwork};

use crate::block_on;

/// Starts the gossip of a host with three containers.
async fn start(host: u8) -> Cluster {
    let key = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    let config = Config::parse(&format!("key = '{key}'\nname = 'host{host}'\nseeds = ['127.47.94.1']"));
    let address = SocketAddr::from(([127, 47, 94, host], 4794));
    let state = PersistentState { id: host.into(), ..PersistentState::default() };
    let cluster = Cluster::start(&config.expect("it is valid"), address.into(), state).await;
    let mut cluster = cluster.expect("the port is free");

    let subnets = ["10.7.0.0/16".parse().expect("a subnet")].into();
    let definition = LinkSettings { name: "web".into(), port: 4789, mtu: 1450, subnets, encrypted: false };
    let endpoints = (2..5).map(|number| {
        let addresses = [IpAddr::from([10, 7, host, number])].into();
        (
            Mac([2, 0, 0, 0, host, number]),
            EndpointDetails { addresses, names: vec!["web".into()], ..EndpointDetails::default() },
        )
    });
    let network = LocalNetwork { definition, is_internal: false, vtep: address.ip(), endpoints: endpoints.collect() };
    cluster.publish(&BTreeMap::from([(7, network)])).await.expect("the port is open");
    cluster
}

#[test]
fn two_agents_find_each_other_over_udp() {
    let is_complete = |cluster: &Cluster| cluster.remote().get(&7).is_some_and(|network| network.endpoints.len() == 3);
    let find_each_other = async || {
        let (mut one, mut other) = (start(1).await, start(2).await);
        while !(is_complete(&one) && is_complete(&other)) {
            tokio::select! {
                _ = one.changed() => {}
                _ = other.changed() => {}
            }
        }
    };
    Host::new()
        .enter(|| block_on(async { tokio::time::timeout(Duration::from_secs(30), find_each_other()).await }))
        .unwrap();
}
