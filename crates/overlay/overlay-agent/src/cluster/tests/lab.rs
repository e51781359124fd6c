//! Runs the [`Cluster`] of many agents in one process, without their main loops and kernels, which `agent/simulation`
//! adds. tokio's clock is paused, so waiting takes no time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use model::Mac;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::cluster::{Changes, Cluster, PersistentState};
use crate::config::Config;
use crate::networks::{EndpointDetails, LinkSettings, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use crate::transport::lan::Lan;

pub(super) const KEY: &str = "key = 'AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8='";

/// A host with its containers and its agent. The containers stay when the agent is stopped.
pub(super) struct LabHost {
    pub(super) address: SocketAddr,
    pub(super) local: BTreeMap<Vni, LocalNetwork>,
    pub(super) agent: Option<Cluster>,
    /// What the agent has saved.
    pub(super) state: PersistentState,
}

/// All hosts. The first two are the seeds.
pub(super) struct Lab {
    pub(super) lan: Lan,
    pub(super) hosts: Vec<LabHost>,
}

impl Lab {
    /// Starts agents on hosts without networks.
    pub(super) async fn new(hosts: u16) -> Self {
        Self::with_addresses(hosts, address).await
    }

    /// Starts agents on hosts with other addresses.
    pub(super) async fn with_addresses(hosts: u16, address: fn(u16) -> SocketAddr) -> Self {
        let host =
            |number| LabHost { address: address(number), local: BTreeMap::new(), agent: None, state: new_state() };
        let mut lab = Self { lan: Lan::new(0), hosts: (0..hosts).map(host).collect() };
        for number in 0..lab.hosts.len() {
            lab.start(number, KEY).await;
        }
        lab
    }

    /// Starts the agent of a host, or restarts it.
    pub(super) async fn start(&mut self, host: usize, key: &str) {
        self.start_unpublished(host, key).await;
        self.publish(host).await;
    }

    /// Starts the agent of a host, or restarts it. It does not know the networks of the host yet.
    pub(super) async fn start_unpublished(&mut self, host: usize, key: &str) {
        let text = format!(
            "{key}\nname = 'host{host}'\nseeds = ['{}', '{}']",
            self.hosts[0].address.ip(),
            self.hosts[1].address.ip()
        );
        let config = Config::parse(&text).unwrap();
        let host = &mut self.hosts[host];
        if let Some(agent) = host.agent.take() {
            host.state = agent.persistent_state();
        }
        let interface = self.lan.interface(host.address);
        host.agent =
            Some(Cluster::start_on(interface, host.address.into(), &config, host.state.clone()).await.unwrap());
    }

    pub(super) fn agent(&mut self, host: usize) -> &mut Cluster {
        self.hosts[host].agent.as_mut().unwrap()
    }

    /// Creates endpoints of a network on a host. Their addresses depend on the host and the numbers.
    pub(super) async fn create(&mut self, host: usize, vni: Vni, numbers: impl IntoIterator<Item = u16>) {
        let number = u16::try_from(host).unwrap();
        for endpoint in numbers {
            self.add_endpoint(host, vni, mac(vni, number, endpoint), ip(number, endpoint));
        }
        self.publish(host).await;
    }

    /// Adds an endpoint with these addresses to a host, without telling its agent.
    pub(super) fn add_endpoint(&mut self, host: usize, vni: Vni, mac: Mac, ip: IpAddr) {
        let vtep = self.hosts[host].address.ip();
        let network = self.hosts[host].local.entry(vni).or_insert_with(|| LocalNetwork {
            definition: definition(vni),
            is_internal: false,
            vtep,
            endpoints: BTreeMap::new(),
        });
        let id: [u128; 2] = StdRng::from_seed(std::array::from_fn(|byte| mac.0[byte % 6])).random();
        let names = vec![format!("{:032x}{:032x}", id[0], id[1]), "web".to_owned()];
        network
            .endpoints
            .insert(mac, EndpointDetails { addresses: BTreeSet::from([ip]), names, ..EndpointDetails::default() });
    }

    pub(super) async fn publish(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        if let Some(agent) = &mut host.agent {
            agent.publish(&host.local).await.unwrap();
        }
    }

    /// Runs all agents for this time. Returns what [`Cluster::changed`] has returned, by host.
    pub(super) async fn run(&mut self, time: Duration) -> BTreeMap<usize, Vec<Changes>> {
        let end = Instant::now() + time;
        let mut tasks = JoinSet::new();
        for (number, host) in self.hosts.iter_mut().enumerate() {
            let Some(mut agent) = host.agent.take() else { continue };
            tasks.spawn(async move {
                let mut changes = Vec::new();
                while let Ok(changed) = timeout_at(end, agent.changed()).await {
                    changes.push(changed);
                }
                (number, agent, changes)
            });
        }
        sleep_until(end).await;

        let mut all = BTreeMap::new();
        for (number, agent, changes) in tasks.join_all().await {
            self.hosts[number].agent = Some(agent);
            all.insert(number, changes);
        }
        all
    }

    /// Runs all agents until each knows exactly the endpoints of the others. Returns how long that took.
    pub(super) async fn settle(&mut self, limit: Duration) -> Duration {
        let start = Instant::now();
        while self.first_wrong_host().is_some() {
            assert!(start.elapsed() < limit, "after {limit:?}: {}", self.difference().unwrap());
            self.run(Duration::from_millis(50)).await;
        }
        start.elapsed()
    }

    /// Describes the first agent that does not know exactly the endpoints of the others.
    pub(super) fn difference(&self) -> Option<String> {
        let number = self.first_wrong_host()?;
        let remote = self.hosts[number].agent.as_ref()?.remote();
        Some(format!("host{number}: {remote:#?}\ninstead of {:#?}", self.expected(number)))
    }

    fn first_wrong_host(&self) -> Option<usize> {
        (0..self.hosts.len()).find(|number| {
            self.hosts[*number].agent.as_ref().is_some_and(|agent| *agent.remote() != self.expected(*number))
        })
    }

    fn expected(&self, number: usize) -> BTreeMap<Vni, RemoteNetwork> {
        let remote = |vni: &Vni| {
            let mut remote = RemoteNetwork::default();
            for (_, host) in self.hosts.iter().enumerate().filter(|(other, _)| *other != number) {
                let Some(network) = host.local.get(vni) else { continue };
                let vtep = network.vtep;
                remote.vteps.insert(vtep);
                remote.endpoints.extend(
                    network
                        .endpoints
                        .iter()
                        .map(|(mac, endpoint)| (*mac, RemoteEndpoint { vtep, endpoint: endpoint.clone() })),
                );
            }
            remote
        };
        self.hosts[number].local.keys().map(|vni| (*vni, remote(vni))).collect()
    }
}

/// Returns the state of a host whose agent was never started.
pub(super) fn new_state() -> PersistentState {
    PersistentState { id: rand::random(), ..PersistentState::default() }
}

pub(super) fn address(host: u16) -> SocketAddr {
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(192, 0, 2, 1).to_bits() + u32::from(host));
    SocketAddr::from((ip, 4794))
}

pub(super) fn mac(vni: Vni, host: u16, endpoint: u16) -> Mac {
    let ([host, low_host], [high, low]) = (host.to_be_bytes(), endpoint.to_be_bytes());
    Mac([2, u8::try_from(vni).unwrap(), host, low_host, high, low])
}

/// Returns an address of 10.HOST.0.0/16, or of 11.0.0.0/8 for hosts after the first 256.
pub(super) fn ip(host: u16, endpoint: u16) -> IpAddr {
    let ([block, host], [high, low]) = (host.to_be_bytes(), endpoint.to_be_bytes());
    IpAddr::from([10 + block, host, high, low])
}

pub(super) fn definition(vni: Vni) -> LinkSettings {
    let subnets = BTreeSet::from(["10.0.0.0/8".parse().unwrap()]);
    LinkSettings { name: format!("network{vni}"), port: 4789, mtu: 1450, subnets, encrypted: false }
}
