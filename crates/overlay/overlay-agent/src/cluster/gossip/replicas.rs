//! Keeps decoded copies (replicas) of what the other hosts advertise by gossip, and tracks their heartbeats.
//!
//! Each agent process writes one gossip state that describes its host and the host's networks. For each network, it
//! writes a further state with the host's endpoints.
//!
//! A restarted agent writes new states, while other hosts still have the old ones. Their generation and epoch tell them
//! apart.
//!
//! An update of a state can arrive in several parts. The state is complete when all pairs of its latest update have
//! arrived. Only complete states are copied, so the agent never acts on half an update.
//!
//! A heartbeat is an increase of a counter in a host's state. It arrives directly, or is relayed by other hosts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use model::Mac;
use tokio::time::Instant;

use super::endpoint_entries::{decode_endpoint, mac_of_key};
use super::instance::{entries, is_complete, is_joining};
use super::schedule::CHECK_INTERVAL;
use crate::cluster::announcements::{
    ChangedEndpoints, Endpoints, HOST, HostAnnouncement, Member, changed_endpoints, decode,
};
use crate::host::HostId;
use crate::networks::Vni;

/// A host counts as alive for this long after its last heartbeat has arrived.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1300);
/// A host is reported as unreachable after this time without a heartbeat. It is longer than [`HEARTBEAT_TIMEOUT`], so
/// that a busy host or a restarting agent causes no false alarm.
pub(in crate::cluster) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a host must send heartbeats without a gap to count as *steady*.
///
/// For example, the test of a host's VXLAN port gets no answer if the port is blocked, but also if the host's agent is
/// stopped. So the port is reported as blocked only if the host is steady.
const STEADY_AFTER: Duration = Duration::from_secs(1);
/// How long an agent's heartbeats can still arrive after it has exited, because other hosts relay them.
const RELAYED_FOR: Duration = Duration::from_secs(3);

/// This agent's copies of the other hosts' gossip states, and the arrival times of these hosts' heartbeats. A copy is
/// kept even while its host is unreachable.
///
/// When an agent restarts, the copy from its old process is used until the new process has advertised its complete
/// state. So the containers on that host stay reachable during the restart.
#[derive(Default)]
pub(in crate::cluster) struct Replicas {
    hosts: BTreeMap<SocketAddr, Replica>,
    histories: HashMap<SocketAddr, HeartbeatHistory>,
    /// Whether the gossip state of every live agent has fully arrived. Agents that are still joining do not count,
    /// because they have not written their state yet. False while this host knows no other agent.
    pub(in crate::cluster) has_all_states: bool,
    /// The removed hosts, whose states are ignored.
    excluded: BTreeSet<HostId>,
    /// The ids among `excluded` whose agents send heartbeats.
    pub(in crate::cluster) excluded_alive: BTreeSet<HostId>,
    /// Whether this host itself was removed, and so ignores all states.
    pub(in crate::cluster) is_removed: bool,
    clock: Clock,
}

/// The decoded copy of one host's gossip state.
struct Replica {
    host: Member,
    /// The version of the gossip state from which `host` was decoded.
    source: StateVersion,
    /// For each network, the version of the gossip state from which the host's endpoints were last copied.
    endpoints: BTreeMap<Vni, StateVersion>,
}

/// Identifies one version of a host's gossip state. Version numbers start anew when the host's agent restarts, so they
/// are only meaningful together with the `generation`, a random number that changes with each restart.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StateVersion {
    generation: u64,
    version: u64,
}

/// A clock that does not advance while this process is suspended, for example by SIGSTOP. With a real clock, all
/// heartbeats would look overdue when the process resumes, and all other hosts would seem unreachable.
struct Clock {
    /// The clock's reading: the time since its creation, without the suspensions.
    now: Duration,
    /// The real time at which `now` was last updated.
    last: Instant,
    /// The real time at which the last suspension ended, or the clock was created.
    resumed: Instant,
}

impl Default for Clock {
    fn default() -> Self {
        Self { now: Duration::ZERO, last: Instant::now(), resumed: Instant::now() }
    }
}

impl Clock {
    /// The clock is normally advanced every `CHECK_INTERVAL`. A longer gap than this means that the process was
    /// suspended or busy, and could receive no heartbeats.
    const LONGEST_GAP: Duration = CHECK_INTERVAL.saturating_mul(2);

    /// Advances the clock by the time since the last call, but by [`Self::LONGEST_GAP`] at most.
    fn advance(&mut self) {
        let now = Instant::now();
        let gap = now - self.last;
        if gap > Self::LONGEST_GAP {
            self.resumed = now;
        }
        self.now += gap.min(Self::LONGEST_GAP);
        self.last = now;
    }
}

/// The arrival times of one host's heartbeats. The times are readings of `Clock`.
#[derive(Default)]
struct HeartbeatHistory {
    last_heartbeat: Duration,
    first_heartbeat: Option<Duration>,
    /// When the current unbroken series of heartbeats began.
    alive_since: Option<Duration>,
    /// The highest heartbeat counter from each agent process on the host, by the process's generation.
    heartbeats: HashMap<u64, Heartbeat>,
}

/// The latest heartbeat of one agent process: the counter's value, and its arrival time as a reading of `Clock`.
#[derive(Default)]
struct Heartbeat {
    number: u64,
    arrived: Duration,
    /// Whether [`Replicas::forget`] was called for the process's host since this heartbeat.
    forgotten: bool,
}

/// The result of [`Replicas::copy_endpoints`].
#[derive(Default)]
pub(in crate::cluster) struct CopiedEndpoints {
    /// For each host whose state has changed: the endpoints that have changed, with their old values.
    pub(in crate::cluster) changed: Vec<(SocketAddr, ChangedEndpoints)>,
    /// Hosts of the network that are alive, but whose endpoints have not arrived yet.
    pub(in crate::cluster) missing: Vec<SocketAddr>,
}

impl Replicas {
    /// Returns all hosts whose gossip state is stored here. The list may include this host's previous agent process.
    pub(in crate::cluster) fn hosts(&self) -> impl Iterator<Item = &Member> + Clone {
        self.hosts.values().map(|replica| &replica.host)
    }

    /// Returns the live hosts, except the local host `this`.
    ///
    /// A host with the same id as `this` is either a clone of this machine, or this host itself under a previous
    /// address. Only a clone keeps sending heartbeats, so such a host is included only if
    /// [`Self::outlives_relay_delay`] is true.
    pub(in crate::cluster) fn live_hosts(&self, this: &Member) -> impl Iterator<Item = &Member> + use<'_> {
        let address = this.address;
        let id = this.announcement.id;
        let alive = self.hosts().filter(move |host| host.address != address && self.is_alive(host.address));
        alive.filter(move |host| host.announcement.id != id || self.outlives_relay_delay(host.address))
    }

    pub(in crate::cluster) fn get(&self, address: SocketAddr) -> Option<&Member> {
        self.hosts.get(&address).map(|replica| &replica.host)
    }

    /// Returns the time since the last heartbeat of the host at `address` arrived.
    pub(in crate::cluster) fn heartbeat_age(&self, address: SocketAddr) -> Duration {
        self.histories.get(&address).map_or(Duration::MAX, |history| self.clock.now - history.last_heartbeat)
    }

    /// Whether a heartbeat of the host at `address` has arrived within the last [`HEARTBEAT_TIMEOUT`].
    pub(in crate::cluster) fn is_alive(&self, address: SocketAddr) -> bool {
        self.heartbeat_age(address) < HEARTBEAT_TIMEOUT
    }

    /// Whether a host is alive, and has sent heartbeats for [`STEADY_AFTER`] without a break.
    pub(in crate::cluster) fn is_steady(&self, address: SocketAddr) -> bool {
        let Some(history) = self.histories.get(&address) else { return false };
        self.is_alive(address)
            && history.alive_since.is_some_and(|since| history.last_heartbeat >= since + STEADY_AFTER)
    }

    /// Returns how long this process has listened for heartbeats, excluding any time in which it was suspended.
    pub(in crate::cluster) const fn listening_time(&self) -> Duration {
        self.clock.now
    }

    /// Returns how long this process has listened for heartbeats since it was last suspended.
    pub(in crate::cluster) fn time_since_suspension(&self) -> Duration {
        let has_just_resumed = self.clock.last.elapsed() > Clock::LONGEST_GAP;
        if has_just_resumed { Duration::ZERO } else { self.clock.resumed.elapsed() }
    }

    /// Whether heartbeats from `address` have kept arriving for at least [`RELAYED_FOR`]. If so, an agent is really
    /// running there.
    pub(in crate::cluster) fn outlives_relay_delay(&self, address: SocketAddr) -> bool {
        let Some(history) = self.histories.get(&address) else { return false };
        self.is_alive(address)
            && history.first_heartbeat.is_some_and(|first| history.last_heartbeat >= first + RELAYED_FOR)
    }

    /// Removes the copy of a host's state. The state of an agent process is not copied again until a new heartbeat of
    /// that process arrives. So a host that reboots does not bring back the containers that it had before.
    pub(in crate::cluster) fn forget(&mut self, address: SocketAddr) {
        self.hosts.remove(&address);
        if let Some(history) = self.histories.get_mut(&address) {
            history.heartbeats.values_mut().for_each(|heartbeat| heartbeat.forgotten = true);
        }
    }

    /// Ignores the hosts with these `ids` from now on, or all hosts if `own_id` is among them. Returns whether that has
    /// dropped a copy.
    pub(in crate::cluster) fn exclude(&mut self, ids: BTreeSet<HostId>, own_id: HostId) -> bool {
        let count = self.hosts.len();
        self.is_removed = ids.contains(&own_id);
        self.hosts.retain(|_, replica| !self.is_removed && !ids.contains(&replica.host.announcement.id));
        self.excluded = ids;
        self.hosts.len() < count
    }

    /// Updates the copies of the other hosts from their gossip `states`, and notes their heartbeats. Returns whether
    /// any copy has changed.
    ///
    /// `states` also contains this process's own state, which is recognised by `own_generation` and skipped.
    pub(in crate::cluster) fn copy_hosts(
        &mut self,
        states: &BTreeMap<ChitchatId, NodeState>,
        own_generation: u64,
    ) -> bool {
        self.clock.advance();
        // One of the states is this process's own, so more than one means that another agent is known.
        self.has_all_states = states.len() > 1;
        self.excluded_alive.clear();

        // After an agent's restart, chitchat has several states for one address. Select the state with the highest
        // epoch, and then the latest heartbeat.
        let mut newest: BTreeMap<SocketAddr, ((u64, Duration), &ChitchatId, &NodeState)> = BTreeMap::new();
        for (id, state) in states.iter().filter(|(id, _)| id.generation_id != own_generation) {
            let address = id.gossip_advertise_addr;
            let last_heartbeat = self.store_heartbeat(id, state.heartbeat().into());
            let has_arrived = is_complete(state) || is_joining(state);
            // An incomplete state matters only while its agent process still sends heartbeats.
            self.has_all_states &= has_arrived || self.clock.now - last_heartbeat >= HEARTBEAT_TIMEOUT;
            if self.histories[&address].heartbeats[&id.generation_id].forgotten {
                continue;
            }

            // The epoch is in the state's `HostAnnouncement`. Decode that announcement only if the state has changed
            // and has fully arrived. Otherwise, take it from `copy`, the stored copy of the same agent process's state.
            let copy = self.hosts.get(&address).filter(|replica| replica.source.generation == id.generation_id);
            let is_new = copy.is_none_or(|replica| replica.source.version != state.max_version());
            let new_announcement =
                if is_new && is_complete(state) { state.get(HOST).and_then(decode::<HostAnnouncement>) } else { None };
            let Some(announcement) = new_announcement.as_ref().or(copy.map(|replica| &replica.host.announcement))
            else {
                continue;
            };
            if self.is_removed || self.excluded.contains(&announcement.id) {
                if self.clock.now - last_heartbeat < HEARTBEAT_TIMEOUT {
                    self.excluded_alive.insert(announcement.id);
                }
                continue;
            }

            let rank = (announcement.epoch, last_heartbeat);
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

    /// Stores the heartbeat counter of an agent process. Returns the time of the counter's last increase, as a reading
    /// of [`Clock`].
    fn store_heartbeat(&mut self, id: &ChitchatId, heartbeat: u64) -> Duration {
        let now = self.clock.now;
        let history = self.histories.entry(id.gossip_advertise_addr).or_default();
        let last = history.heartbeats.entry(id.generation_id).or_default();
        if heartbeat > last.number {
            *last = Heartbeat { number: heartbeat, arrived: now, forgotten: false };
            let is_after_gap = now - history.last_heartbeat >= HEARTBEAT_TIMEOUT;
            if is_after_gap || history.alive_since.is_none() {
                history.alive_since = Some(now);
            }
            history.last_heartbeat = now;
            history.first_heartbeat.get_or_insert(now);
        }
        last.arrived
    }

    /// Decodes a host's gossip `state`, and stores it in place of the previous copy. Returns `false`, and does nothing,
    /// if the state is unchanged, invalid, or has only partly arrived.
    ///
    /// The host's endpoints are kept from the previous copy, because `copy_endpoints` updates them separately.
    fn copy_host(&mut self, id: &ChitchatId, state: &NodeState) -> bool {
        let address = id.gossip_advertise_addr;
        let source = StateVersion { generation: id.generation_id, version: state.max_version() };
        if !is_complete(state) || self.hosts.get(&address).is_some_and(|replica| replica.source == source) {
            return false;
        }

        let Some(announcement) = decode(state.get(HOST).unwrap_or_default()) else { return false };
        let mut host = Member::new(address, announcement);
        entries(state).for_each(|(key, value)| host.decode_entry(key, value));
        if host.is_outdated() {
            host.catalog.0.clear();
        }

        let mut endpoint_sources = BTreeMap::new();
        if let Some(previous) = self.hosts.remove(&address) {
            host.endpoints = previous.host.endpoints;
            endpoint_sources = previous.endpoints;
            host.endpoints.retain(|vni, _| host.networks.contains_key(vni));
            endpoint_sources.retain(|vni, _| host.networks.contains_key(vni));
        }
        self.hosts.insert(address, Replica { host, source, endpoints: endpoint_sources });
        true
    }

    /// Copies the hosts' endpoints from the gossip `states` of the network `vni`. `only` limits this to some hosts;
    /// `None` means all hosts.
    pub(in crate::cluster) fn copy_endpoints(
        &mut self,
        vni: Vni,
        states: &BTreeMap<ChitchatId, NodeState>,
        only: Option<&BTreeSet<SocketAddr>>,
    ) -> CopiedEndpoints {
        let mut copied = CopiedEndpoints::default();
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
                if is_alive && !state.is_some_and(is_joining) {
                    copied.missing.push(address);
                }
                continue;
            };

            let source = StateVersion { generation: network.generation, version: state.max_version() };
            let previous = replica.endpoints.insert(vni, source);
            if previous != Some(source) {
                let endpoints = replica.host.endpoints.entry(vni).or_default();
                copied.changed.push((address, update_endpoints(endpoints, state, previous)));
            }
        }
        copied
    }

    /// Removes the endpoints of a network that this host has left.
    pub(in crate::cluster) fn remove_endpoints(&mut self, vni: Vni) {
        for replica in self.hosts.values_mut() {
            replica.host.endpoints.remove(&vni);
            replica.endpoints.remove(&vni);
        }
    }
}

/// Updates `endpoints`, the copy of a host's endpoints, from the host's gossip `state`. `previous` is the version of
/// the state at the last update. Returns the endpoints that have changed, with their old values.
fn update_endpoints(endpoints: &mut Endpoints, state: &NodeState, previous: Option<StateVersion>) -> ChangedEndpoints {
    let generation = state.chitchat_id().generation_id;
    // Usually it is enough to decode the entries that are newer than the version `previous`. Decode all entries in two
    // cases:
    // - The generation has changed, as after a restart of the host's agent, so the versions are not comparable.
    // - chitchat has discarded tombstones that are newer than `previous`, so deletions could be missed.
    let usable = previous.filter(|source| source.generation == generation && state.last_gc_version() <= source.version);
    let Some(StateVersion { version, .. }) = usable else {
        let macs: BTreeSet<Mac> = entries(state).filter_map(|(key, _)| mac_of_key(key)).collect();
        let new = macs.into_iter().filter_map(|mac| Some((mac, decode_endpoint(state, mac)?))).collect();
        let old = std::mem::replace(endpoints, new);
        return changed_endpoints(&old, endpoints);
    };

    let mut changed = ChangedEndpoints::new();
    let new_entries = state.key_values_including_deleted().filter(|(_, value)| value.version > version);
    for mac in new_entries.filter_map(|(key, _)| mac_of_key(key)).collect::<BTreeSet<Mac>>() {
        let old = match decode_endpoint(state, mac) {
            Some(announcement) => endpoints.insert(mac, announcement),
            None => endpoints.remove(&mac),
        };
        if old.as_ref() != endpoints.get(&mac) {
            changed.insert(mac, old);
        }
    }
    changed
}
