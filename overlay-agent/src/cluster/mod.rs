//! Replicates the hosts, their networks and their endpoints between all agents.
//!
//! One chitchat instance contains the hosts and their networks. Each network has an instance of its own for the endpoints, so a
//! host receives only the endpoints of its own networks.

mod claims;
mod definition;
mod ingress;
mod instance;
mod memory;
mod merge;
mod problems;
mod push;
mod records;
mod replicas;
mod seeds;
#[cfg(test)]
mod tests;
mod tunnels;
mod update;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

pub use agent_protocol::Problem;
use ipnet::IpNet;
pub use memory::{HostId, KnownHost, Memory, OwnClaim};
use model::Mac;
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tracing::{info, warn};

use crate::config::Config;
use crate::networks::{Endpoint, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use crate::transport::{Datagrams, Keys, Port, Sockets, Statistics};
use instance::Instance;
pub(crate) use problems::network_problem;
use records::{HostRecord, Member};
use replicas::Replicas;
pub use tunnels::OwnAddresses;

/// How long this host waits for the state of the others before it publishes its own.
///
/// It needs their state to number its endpoints ([`records::EndpointRecord::claim`]): which of them are on other hosts, too,
/// and which numbers they had before the agent was restarted.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a seed has to answer after the start of the agent, before it is reported.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the hosts are checked for silence.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long this host receives the endpoints of a network in which it has no container yet.
const VISIT_TIME: Duration = Duration::from_secs(10);
/// The shortest time between two messages with changes of this host.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// How long the message about a container waits for the plugins that add its names and ports, so that the other hosts have one change.
const CHAIN_TIME: Duration = Duration::from_millis(20);

/// Another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HostStatus {
    /// Where its agent receives datagrams. Identifies the host.
    pub address: SocketAddr,
    /// Its name.
    pub name: String,
    /// The version of its agent. `None`: one of the first.
    pub version: Option<String>,
    /// Whether any host has heard its agent lately. If not, its containers may still run: keep their entries while the host
    /// answers pings, then call [`Cluster::forget`].
    pub alive: bool,
    /// Time since any host has heard its agent.
    pub silence: Duration,
    /// Its address in the tunnels of WireGuard.
    pub tunnel: Option<IpAddr>,
    /// Its networks and its tunnel address in each.
    pub networks: BTreeMap<Vni, IpAddr>,
    /// One of its own addresses in each network in which it has any.
    pub gateways: BTreeMap<Vni, IpAddr>,
}

/// What has changed in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    /// Anything.
    All,
    /// Only these endpoints of other hosts. The values are what they were before; `None` if they are new.
    Endpoints(BTreeMap<(Vni, Mac), Option<RemoteEndpoint>>),
}

/// This host's membership in the cluster. [`Cluster::changed`] does all the work, so it must be awaited.
pub struct Cluster {
    own: OwnAddresses,
    port: Port,
    keys: watch::Sender<Keys>,
    seeds: watch::Sender<Vec<String>>,
    seed_addresses: watch::Receiver<seeds::Addresses>,
    _contact_seeds: JoinSet<()>,
    hosts: Arc<Instance>,
    networks: BTreeMap<Vni, MemberNetwork>,
    /// What this host has published.
    this: Member,
    replicas: Replicas,
    memory: Memory,
    /// When the hosts in `memory` were last updated. `None`: they must be updated now.
    remembered: Option<Instant>,
    /// When the claims that this host does not use yet were written.
    new_claims: HashMap<(Vni, IpNet), Instant>,
    /// The endpoints of the other hosts, combined from `replicas`.
    remote: BTreeMap<Vni, RemoteNetwork>,
    /// The IP addresses of all endpoints of a network. `None`: one has two endpoints, so each change needs a comparison of all.
    addresses: BTreeMap<Vni, Option<HashSet<IpAddr>>>,
    /// What has changed since the last call of [`Cluster::take_changes`].
    changes: Changes,
    /// When the states of all hosts were last compared. `None`: they must be compared now.
    compared: Option<Instant>,
    /// Contradictions between `this` and `replicas`.
    problems: BTreeSet<Problem>,
    alive: BTreeSet<SocketAddr>,
    /// Whether `remote` and `problems` must be computed again.
    outdated: bool,
    /// Whether the last published change has not been written to chitchat yet.
    unwritten: bool,
    /// Whether [`Cluster::publish`] was called. If not within [`JOIN_TIMEOUT`], this host has no networks.
    published: bool,
    /// The earliest time at which this host writes to chitchat again.
    next_write: Instant,
    notify: Arc<Notify>,
    ticks: Interval,
}

/// A network in which this host takes part.
struct MemberNetwork {
    instance: Instance,
    local: LocalNetwork,
    /// Whether this host only asks for the endpoints of the others, because its first container is about to be connected.
    is_visitor: bool,
    /// Whether the endpoints of the other hosts have arrived, so that this host may write its own.
    joined: bool,
    /// When the endpoints of all its hosts were last known.
    complete: Instant,
    /// When the containers were accepted that are not in `local` yet, the earliest first.
    accepted: VecDeque<Instant>,
}

impl MemberNetwork {
    /// Whether the first container is being connected.
    fn is_visited_lately(&self) -> bool {
        self.is_visitor && self.instance.age() < VISIT_TIME
    }
}

impl Cluster {
    /// Opens the UDP port and contacts the seeds. `memory` is that of the earlier process on this host.
    ///
    /// # Errors
    /// When the port is in use.
    pub async fn start(config: &Config, addresses: impl Into<OwnAddresses>, memory: Memory) -> anyhow::Result<Self> {
        let addresses = addresses.into();
        let sockets = Sockets::open(addresses.outside, addresses.tunnel).await?;
        info!("{} has the address {}", config.name, addresses.known());
        Self::start_on(sockets, addresses, config, memory).await
    }

    async fn start_on(
        datagrams: impl Datagrams,
        addresses: impl Into<OwnAddresses>,
        config: &Config,
        memory: Memory,
    ) -> anyhow::Result<Self> {
        let own: OwnAddresses = addresses.into();
        let address = own.known();
        let keys = watch::Sender::new(config.keys.clone());
        let port = Port::start(datagrams, address, keys.subscribe())?;
        let notify = Arc::new(Notify::new());
        let hosts = Arc::new(Instance::start(&port, 0, address, notify.clone()).await?);
        let seeds = watch::Sender::new(config.seeds.clone());
        let (addresses, seed_addresses) = watch::channel(seeds::Addresses::new());
        let mut contact_seeds = JoinSet::new();
        contact_seeds.spawn(seeds::contact_seeds(seeds.subscribe(), own.outside, hosts.clone(), addresses));
        let record = HostRecord {
            name: config.name.clone(),
            epoch: 1,
            id: Some(memory.id),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            tunnel: None,
        };
        Ok(Self {
            own,
            port,
            keys,
            seeds,
            seed_addresses,
            _contact_seeds: contact_seeds,
            hosts,
            networks: BTreeMap::new(),
            this: Member {
                address,
                record,
                networks: BTreeMap::new(),
                endpoints: BTreeMap::new(),
                claims: BTreeMap::new(),
                absent: vec![],
            },
            replicas: Replicas::new(),
            memory,
            remembered: None,
            new_claims: HashMap::new(),
            remote: BTreeMap::new(),
            addresses: BTreeMap::new(),
            changes: Changes::All,
            compared: None,
            problems: BTreeSet::new(),
            alive: BTreeSet::new(),
            outdated: false,
            unwritten: true,
            published: false,
            next_write: Instant::now() + WRITE_INTERVAL,
            notify,
            ticks: ticks(CHECK_INTERVAL),
        })
    }

    /// Applies the seeds, the keys and the name of a new configuration.
    pub fn reload(&mut self, config: &Config) {
        let own = self.own.outside;
        if config.port != own.port() || config.address.is_some_and(|address| address != own.ip()) {
            warn!("`address` and `port` are still {own}: run `systemctl restart overlay-agent` to change them");
        }
        self.keys.send_replace(config.keys.clone());
        self.seeds.send_replace(config.seeds.clone());
        self.unwritten |= !self.networks.is_empty() && self.this.record.name != config.name;
        self.this.record.name.clone_from(&config.name);
    }

    /// Tells the other hosts which networks and endpoints this host has.
    ///
    /// # Errors
    /// When the UDP port is closed.
    pub async fn publish(&mut self, local: &BTreeMap<Vni, LocalNetwork>) -> anyhow::Result<()> {
        let has_same_networks = self.member_networks().map(|(vni, _)| vni).eq(local.keys());
        if has_same_networks && !self.unwritten {
            self.next_write = self.next_write.max(Instant::now() + CHAIN_TIME);
        }
        let has_left =
            |(vni, network): &(&Vni, &MemberNetwork)| !local.contains_key(vni) && !network.is_visited_lately();
        for vni in self.networks.iter().filter(has_left).map(|(vni, _)| *vni).collect::<Vec<_>>() {
            self.networks.remove(&vni);
            self.replicas.remove_endpoints(vni);
        }
        for (&vni, local) in local {
            if !self.networks.contains_key(&vni) {
                self.add_network(vni, local.clone()).await?;
            }
            if let Some(network) = self.networks.get_mut(&vni) {
                let is_new = |(mac, endpoint): &(&Mac, &Endpoint)| {
                    let had_addresses = network.local.endpoints.get(mac).is_some_and(|old| !old.addresses.is_empty());
                    !(had_addresses || endpoint.addresses.is_empty() || endpoint.names.is_empty())
                };
                let connected = local.endpoints.iter().filter(is_new).count();
                network.accepted.drain(..connected.min(network.accepted.len()));
                network.local.clone_from(local);
                network.is_visitor = false;
            }
        }
        self.unwritten = true;
        self.published = true;
        self.notify.notify_one();
        Ok(())
    }

    /// Begins to receive the endpoints of a network.
    async fn add_network(&mut self, vni: Vni, local: LocalNetwork) -> anyhow::Result<()> {
        let instance = Instance::start(&self.port, vni, self.this.address, self.notify.clone()).await?;
        let network = MemberNetwork {
            instance,
            local,
            is_visitor: true,
            joined: false,
            complete: Instant::now(),
            accepted: VecDeque::new(),
        };
        self.networks.insert(vni, network);
        Ok(())
    }

    /// Waits until something has changed that [`Cluster::remote`], [`Cluster::hosts`] or [`Cluster::problems`] returns. Can be
    /// cancelled.
    pub async fn changed(&mut self) {
        loop {
            if self.compared.is_some() {
                tokio::select! {
                    () = self.notify.notified() => {}
                    _ = self.ticks.tick() => {}
                    () = tokio::time::sleep_until(self.next_write), if self.unwritten => {}
                }
            }
            if self.update().await {
                return;
            }
        }
    }

    /// The endpoints of the other hosts, also of silent ones, as the kernel needs them.
    ///
    /// If an endpoint of this host has the same address as a newer one on another host, the newer one is listed here, and
    /// [`Cluster::problems`] names both.
    #[must_use]
    pub fn remote(&self) -> &BTreeMap<Vni, RemoteNetwork> {
        &self.remote
    }

    /// What has changed since the last call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::replace(&mut self.changes, Changes::Endpoints(BTreeMap::new()))
    }

    /// The other hosts.
    pub fn hosts(&self) -> impl Iterator<Item = HostStatus> {
        self.others().map(|host| HostStatus {
            address: host.address,
            name: host.record.name.clone(),
            version: host.record.version.clone(),
            alive: self.replicas.is_alive(host.address),
            silence: self.replicas.silence(host.address),
            tunnel: self.tunnel_of(host),
            networks: host.networks.iter().map(|(vni, network)| (*vni, network.vtep)).collect(),
            gateways: host.networks.iter().filter_map(|(vni, one)| Some((*vni, *one.gateways.first()?))).collect(),
        })
    }

    /// The hosts that are down since the last day, with the time since each was heard.
    pub fn hosts_down(&self) -> impl Iterator<Item = (&KnownHost, Duration)> {
        let now = memory::unix_time();
        let hosts =
            self.memory.hosts.values().map(move |host| (host, Duration::from_secs(now.saturating_sub(host.heard))));
        let is_known = |address| self.others().any(|host| host.address == address);
        // After a start, the others have a moment to answer.
        let is_starting = self.hosts.age() < ANSWER_TIMEOUT;
        hosts.filter(move |(host, silence)| {
            !is_starting && silence.as_secs() < memory::LISTED && !is_known(host.address)
        })
    }

    /// The endpoints of the other hosts in the networks of this host, each with the address of its host's agent.
    pub fn endpoints(&self) -> impl Iterator<Item = (SocketAddr, Vni, Mac, &Endpoint)> {
        self.others().flat_map(|host| {
            let networks = host.endpoints.iter();
            networks.flat_map(|(vni, endpoints)| {
                endpoints.iter().map(|(mac, record)| (host.address, *vni, *mac, &record.endpoint))
            })
        })
    }

    /// The tunnel addresses of the hosts whose endpoints have all arrived, as far as they are in networks of this host. None until this
    /// host has published its networks.
    #[must_use]
    pub fn complete_hosts(&self) -> BTreeSet<IpAddr> {
        if !self.published {
            return BTreeSet::new();
        }
        let is_complete = |host: &&records::Member| {
            host.networks.keys().all(|vni| !self.networks.contains_key(vni) || host.endpoints.contains_key(vni))
        };
        self.others().filter(is_complete).flat_map(|host| host.networks.values().map(|network| network.vtep)).collect()
    }

    /// Whether a host has sent a datagram to this one with a key that is still valid. During `stale_time` after the start, it may have
    /// sent it to the earlier process.
    #[must_use]
    pub fn may_have_key(&self, address: SocketAddr, stale_time: Duration) -> bool {
        let statistics = self.port.statistics();
        statistics.authenticated.contains(&address) || (!statistics.has_removed_key && self.hosts.age() < stale_time)
    }

    /// Removes a host that is down, with its endpoints. If its agent is heard again, all of them return.
    pub fn forget(&mut self, address: SocketAddr) {
        self.replicas.forget(address);
        self.outdated = true;
        self.notify.notify_one();
    }

    /// The address of this host, without tunnels.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.own.outside
    }

    /// The addresses of the seeds, in the order of the configuration.
    #[must_use]
    pub fn seed_addresses(&self) -> Vec<SocketAddr> {
        let addresses = self.seed_addresses.borrow();
        self.seeds.borrow().iter().filter_map(|seed| *addresses.get(seed)?).collect()
    }

    /// What the next process on this host must know.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// What has been sent, received and refused until now.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.port.statistics().clone()
    }
}

/// An interval that does not catch up on missed ticks.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
