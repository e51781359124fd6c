//! Tests of single parts of the cluster. `agent/tests` has the tests of whole agents.

mod catalog;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use model::Mac;
use tokio::time::{sleep, timeout};

use super::gossip::schedule::CHAINED_PLUGINS_DELAY;
use super::{Cluster, Members, PersistentState};
use crate::config::Config;
use crate::networks::{EndpointDetails, LinkSettings, LocalNetwork};
use crate::transport::lan::Lan;

/// Gossips `pairs` and heartbeats until the result is dropped, like the agent of another release.
pub(crate) async fn start_released_agent(
    lan: &Lan,
    address: SocketAddr,
    config: &Config,
    pairs: &BTreeMap<String, String>,
) -> Members {
    let members = Members::start(lan.interface(address), address.into(), config, Default::default(), Arc::default());
    let members = members.await.unwrap();
    members.gossip.write(pairs).await;
    members
}

async fn start(lan: &Lan, host: u8) -> Cluster {
    let config = Config::parse(&format!("insecure = true\nname = 'host{host}'\nseeds = ['192.0.2.1']")).unwrap();
    let address = SocketAddr::from(([192, 0, 2, host], 4794));
    let state = PersistentState { id: host.into(), ..PersistentState::default() };
    let mut cluster = Cluster::start_on(lan.interface(address), address.into(), &config, state).await.unwrap();
    publish(&mut cluster, host, 1).await;
    cluster
}

async fn publish(cluster: &mut Cluster, host: u8, endpoints: u8) {
    let endpoints = (0..endpoints).map(|number| (Mac([2, 0, 0, 0, host, number]), EndpointDetails::default()));
    let definition = LinkSettings { name: "web".into(), port: 4789, mtu: 1450, subnets: [].into(), encrypted: false };
    let vtep = [192, 0, 2, host].into();
    let network = LocalNetwork { definition, is_internal: false, vtep, endpoints: endpoints.collect() };
    cluster.publish(&[(7, network)].into()).await.unwrap();
}

/// The agent cancels [`Cluster::changed`] when the kernel reports a container of this host.
#[tokio::test(start_paused = true)]
async fn a_change_is_not_delayed_if_its_first_update_is_cancelled() {
    let lan = Lan::new(0);
    let mut sender = start(&lan, 1).await;
    let mut receiver = start(&lan, 2).await;
    let run = async |cluster: &mut Cluster| {
        while timeout(Duration::from_secs(3), cluster.changed()).await.is_ok() {}
    };
    tokio::join!(run(&mut sender), run(&mut receiver));

    let moment = Duration::from_millis(1);
    publish(&mut sender, 1, 2).await;
    sleep(CHAINED_PLUGINS_DELAY).await;
    sender.update().await;
    sleep(moment).await;

    receiver.take_changes();
    let locked = receiver.subscriptions.networks[&7].gossip.lock().await;
    timeout(moment, receiver.changed()).await.unwrap_err();
    drop(locked);
    timeout(moment, receiver.changed()).await.unwrap();
    assert_eq!(receiver.remote()[&7].endpoints.len(), 2);
}
