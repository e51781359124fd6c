//! Copies of what the other hosts have written, and when each host was last heard.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use model::Mac;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::debug;

use super::CHECK_INTERVAL;
use super::instance::{entries, is_complete, is_joining};
use super::records::{ChangedEndpoints, EndpointRecord, Endpoints, HostRecord, Member, changed_endpoints};
use crate::networks::Vni;

/// The key of a [`HostRecord`].
pub(super) const HOST: &str = "host";
/// The key of a [`Claim`](super::records::Claim), with the VNI.
pub(super) const CLAIM: &str = "claim ";
/// The key of a silent host, with its address and its id.
pub(super) const ABSENT: &str = "absent ";
/// A host is silent if no host has received a heartbeat from it for this time.
const SILENT_AFTER: Duration = Duration::from_millis(1300);
/// The last heartbeats of a process that has ended arrive within this time, because other hosts pass them on.
const RELAYED_FOR: Duration = Duration::from_secs(3);

/// The last complete state of each host, even if the host is silent.
///
/// After a restart of an agent, the state of its old process is used until the new process has written everything. So its
/// containers stay connected.
pub(super) struct Replicas {
    hosts: BTreeMap<SocketAddr, Replica>,
    contacts: HashMap<SocketAddr, Contact>,
    /// Whether there are other hosts, and all their states have arrived.
    pub(super) has_all_states: bool,
    clock: Clock,
}

struct Replica {
    host: Member,
    source: Source,
    /// Where the endpoints of each network were copied from.
    endpoints: BTreeMap<Vni, Source>,
}

/// A state of a chitchat node: its generation and its version.
type Source = (u64, u64);

/// A clock that stops while this process is stopped. Otherwise all other hosts would seem to be silent afterwards.
struct Clock {
    now: Duration,
    last: Instant,
}

impl Clock {
    fn advance(&mut self) {
        let now = Instant::now();
        self.now += (now - self.last).min(CHECK_INTERVAL * 2);
        self.last = now;
    }
}

/// When a host was heard, by this host or another one.
#[derive(Default)]
struct Contact {
    heard: Duration,
    /// When this process first heard of the host.
    first_heard: Option<Duration>,
    /// The highest heartbeat of each process of the host's agent, and when it arrived.
    heartbeats: HashMap<u64, (u64, Duration)>,
    /// Whether [`Replicas::forget`] was called since the host was last heard.
    forgotten: bool,
}

/// The result of [`Replicas::copy_endpoints`].
#[derive(Default)]
pub(super) struct Progress {
    /// The hosts whose endpoints have changed.
    pub(super) changed: Vec<(SocketAddr, ChangedEndpoints)>,
    /// Hosts of the network that are alive, but whose endpoints have not arrived yet.
    pub(super) missing: Vec<SocketAddr>,
}

impl Replicas {
    pub(super) fn new() -> Self {
        let clock = Clock { now: Duration::ZERO, last: Instant::now() };
        Self { hosts: BTreeMap::new(), contacts: HashMap::new(), has_all_states: false, clock }
    }

    /// All hosts that are not forgotten. One may be an earlier process of this host.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &Member> + Clone {
        self.hosts.values().map(|replica| &replica.host)
    }

    pub(super) fn get(&self, address: SocketAddr) -> Option<&Member> {
        self.hosts.get(&address).map(|replica| &replica.host)
    }

    /// The time since any host has heard this one.
    pub(super) fn silence(&self, address: SocketAddr) -> Duration {
        self.contacts.get(&address).map_or(Duration::MAX, |contact| self.clock.now - contact.heard)
    }

    pub(super) fn is_alive(&self, address: SocketAddr) -> bool {
        self.silence(address) < SILENT_AFTER
    }

    /// Whether a host is certainly more than an echo of a process that has ended. One with the id of this host is then a copy of it, and not
    /// this host at its earlier address.
    pub(super) fn is_lasting(&self, address: SocketAddr) -> bool {
        let is_lasting =
            |contact: &Contact| contact.first_heard.is_some_and(|first| contact.heard >= first + RELAYED_FOR);
        self.is_alive(address) && self.contacts.get(&address).is_some_and(is_lasting)
    }

    /// Removes the state of a host until the host is heard again.
    pub(super) fn forget(&mut self, address: SocketAddr) {
        self.hosts.remove(&address);
        if let Some(contact) = self.contacts.get_mut(&address) {
            contact.forgotten = true;
        }
    }

    /// Copies the hosts and their networks from chitchat. `own` is the generation of this process. Returns whether anything has
    /// changed.
    pub(super) fn copy_hosts(&mut self, states: &BTreeMap<ChitchatId, NodeState>, own: u64) -> bool {
        self.clock.advance();
        self.has_all_states = states.len() > 1;
        let mut newest: BTreeMap<SocketAddr, ((u64, Duration), &ChitchatId, &NodeState)> = BTreeMap::new();
        for (id, state) in states.iter().filter(|(id, _)| id.generation_id != own) {
            let address = id.gossip_advertise_addr;
            let heard = self.store_heartbeat(id, state.heartbeat().into());
            let has_arrived = is_complete(state) || is_joining(state);
            self.has_all_states &= has_arrived || self.clock.now - heard >= SILENT_AFTER;
            if self.contacts[&address].forgotten {
                continue;
            }
            let copy = self.hosts.get(&address).filter(|replica| replica.source.0 == id.generation_id);
            let is_new = copy.is_none_or(|replica| replica.source.1 != state.max_version());
            let complete = (is_new && is_complete(state)).then(|| decode::<HostRecord>(state.get(HOST)?)).flatten();
            let Some(record) = complete.as_ref().or(copy.map(|replica| &replica.host.record)) else { continue };
            let rank = (record.epoch, heard);
            if newest.get(&address).is_none_or(|(highest, ..)| rank > *highest) {
                newest.insert(address, (rank, id, state));
            }
        }
        let mut changed = false;
        for (_, id, state) in newest.into_values() {
            changed |= self.copy_host(id, state);
        }
        changed
    }

    /// Stores the heartbeat of a process. Returns when it last increased.
    fn store_heartbeat(&mut self, id: &ChitchatId, heartbeat: u64) -> Duration {
        let now = self.clock.now;
        let contact = self.contacts.entry(id.gossip_advertise_addr).or_default();
        let last = contact.heartbeats.entry(id.generation_id).or_default();
        if heartbeat > last.0 {
            *last = (heartbeat, now);
            contact.heard = now;
            contact.first_heard.get_or_insert(now);
            contact.forgotten = false;
        }
        last.1
    }

    fn copy_host(&mut self, id: &ChitchatId, state: &NodeState) -> bool {
        let address = id.gossip_advertise_addr;
        let source = (id.generation_id, state.max_version());
        if !is_complete(state) || self.hosts.get(&address).is_some_and(|replica| replica.source == source) {
            return false;
        }
        let Some(record) = decode(state.get(HOST).unwrap_or_default()) else { return false };
        let network = |(key, value): (&str, &str)| Some((key.parse().ok()?, decode(value)?));
        let networks: BTreeMap<Vni, _> = entries(state).filter_map(network).collect();
        let claim = |(key, value): (&str, &str)| Some((key.strip_prefix(CLAIM)?.parse().ok()?, decode(value)?));
        let claims = entries(state).filter_map(claim).collect();
        let absent = |(key, value): (&str, &str)| key.strip_prefix(ABSENT).and_then(|_| decode(value));
        let absent = entries(state).filter_map(absent).collect();
        let old = self.hosts.remove(&address);
        let (mut endpoints, mut sources) = old.map(|old| (old.host.endpoints, old.endpoints)).unwrap_or_default();
        endpoints.retain(|vni, _| networks.contains_key(vni));
        sources.retain(|vni, _| networks.contains_key(vni));
        let host = Member { address, record, networks, endpoints, claims, absent };
        self.hosts.insert(address, Replica { host, source, endpoints: sources });
        true
    }

    /// Copies the endpoints of a network from chitchat: those of `only`, or of all hosts.
    pub(super) fn copy_endpoints(
        &mut self,
        vni: Vni,
        states: &BTreeMap<ChitchatId, NodeState>,
        only: Option<&BTreeSet<SocketAddr>>,
    ) -> Progress {
        let mut progress = Progress::default();
        let hosts: Vec<SocketAddr> = match only {
            Some(hosts) => hosts.iter().copied().collect(),
            None => self.hosts.keys().copied().collect(),
        };
        for address in hosts {
            let is_alive = self.is_alive(address);
            let Some(replica) = self.hosts.get_mut(&address) else { continue };
            let Some(network) = replica.host.networks.get(&vni) else { continue };
            let id = ChitchatId::new(address.to_string(), network.generation, address);
            let state = states.get(&id);
            let Some(state) = state.filter(|state| is_complete(state)) else {
                let is_missing = is_alive && !state.is_some_and(is_joining);
                progress.missing.extend(is_missing.then_some(address));
                continue;
            };
            let source = (network.generation, state.max_version());
            let earlier = replica.endpoints.insert(vni, source);
            if earlier != Some(source) {
                let endpoints = replica.host.endpoints.entry(vni).or_default();
                progress.changed.push((address, update_endpoints(endpoints, state, earlier)));
            }
        }
        progress
    }

    /// Removes the endpoints of a network that this host has left.
    pub(super) fn remove_endpoints(&mut self, vni: Vni) {
        for replica in self.hosts.values_mut() {
            replica.host.endpoints.remove(&vni);
            replica.endpoints.remove(&vni);
        }
    }
}

/// Brings the endpoints of a host from an earlier state to the current one, and returns the changed ones.
fn update_endpoints(endpoints: &mut Endpoints, state: &NodeState, earlier: Option<Source>) -> ChangedEndpoints {
    let generation = state.chitchat_id().generation_id;
    // Decode only what is new, if no entry that was deleted since then has been removed completely.
    let version = earlier
        .filter(|earlier| earlier.0 == generation && state.last_gc_version() <= earlier.1)
        .map(|earlier| earlier.1);
    let Some(version) = version else {
        let endpoint = |(key, value): (&str, &str)| Some((key.parse().ok()?, decode(value)?));
        let new: Endpoints = entries(state).filter_map(endpoint).collect();
        let old = std::mem::replace(endpoints, new);
        return changed_endpoints(&old, endpoints);
    };
    let mut changed = ChangedEndpoints::new();
    for (key, value) in state.key_values_including_deleted().filter(|(_, value)| value.version > version) {
        let Ok(mac) = key.parse::<Mac>() else { continue };
        let new = if value.is_deleted() { None } else { decode::<EndpointRecord>(&value.value) };
        let old = match new {
            Some(record) => endpoints.insert(mac, record),
            None => endpoints.remove(&mac),
        };
        if old.as_ref() != endpoints.get(&mac) {
            changed.insert(mac, old);
        }
    }
    changed
}

/// Decodes a value that another host has written.
fn decode<T: DeserializeOwned>(value: &str) -> Option<T> {
    serde_json::from_str(value)
        .inspect_err(|error| debug!("a host has written {value:?}, which is not valid: {error}"))
        .ok()
}
