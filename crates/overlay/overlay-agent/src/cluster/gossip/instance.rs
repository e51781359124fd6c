//! Runs a gossip instance.
//!
//! An agent runs several instances: one for the cluster's membership, and one per network for its endpoints. Each agent
//! process is a chitchat "node". A node writes only its own "state", a set of key-value pairs ("entries"), and receives
//! copies of all other nodes' states.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ListenerHandle, NodeState, spawn_chitchat,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::push::encode_changes;
use crate::transport::GossipSocket;

/// The number of the gossip instance for the cluster's membership. A network's instance has the VNI as its number.
pub(in crate::cluster) const MEMBERSHIP_INSTANCE: u32 = 0;

/// How often the agent gossips about the cluster's membership, each time with three other hosts. These exchanges carry
/// the heartbeats.
const MEMBERSHIP_INTERVAL: Duration = Duration::from_millis(500);
/// How often agents gossip about a network's endpoints. Changes are sent at once, so this only repairs lost messages.
const NETWORK_INTERVAL: Duration = Duration::from_secs(2);
/// How long chitchat keeps deleted entries and dead nodes. A node is dead when its heartbeats have stopped. If a host
/// returns after this period, its whole state is sent again.
///
/// The period is short because every restart of an agent leaves a dead node behind. For the first half of the period,
/// chitchat still includes that node in the node list with which each gossip exchange begins. With a long period, many
/// restarts would make the list too long for one message.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// The gossip key that a host writes last in each update of its entries.
///
/// An update can arrive in parts, and this key shows whether all have arrived: a copy of a host's state is complete if
/// it has this key, and no other key has a newer version.
const COMMIT_MARKER: &str = "end";
/// The gossip key that a host sets while it is joining. A joining host waits for the other hosts' entries before it
/// writes its own. Its first write deletes this key.
const JOINING: &str = "joining";

/// The maximum number of gossip exchanges that [`Instance::push`] starts at once, each with a different host. If there
/// are more hosts, the regular gossip brings the update to the rest in about a second.
const MAX_EXCHANGES: usize = 100;

/// The result of [`Instance::write`], which says how the change must be sent to the other hosts.
pub(in crate::cluster) enum Written {
    /// No entry has changed, so there is nothing to send.
    Nothing,
    /// The changed entries must be sent by a full gossip exchange. Either they are too large for one message, or this
    /// was the first write, so the other hosts do not know this agent process yet.
    NeedsExchange,
    /// A message with all changed entries. It can be sent to each other host as it is, without a gossip exchange.
    Changes(Vec<u8>),
}

/// A gossip instance: one key-value store that the library chitchat replicates between the hosts. Dropping the value
/// stops the gossip.
pub(in crate::cluster) struct Instance {
    chitchat: ChitchatHandle,
    /// The UDP socket that all instances share.
    socket: GossipSocket,
    /// The instance's id in datagrams: [`MEMBERSHIP_INSTANCE`], or a network's VNI.
    number: u32,
    /// The hosts that have written entries since the last call of [`Instance::take_changed_hosts`].
    changed_hosts: Arc<Mutex<BTreeSet<SocketAddr>>>,
    started: Instant,
    _listener: ListenerHandle,
}

impl Instance {
    /// Starts a gossip instance.
    ///
    /// `changed` is notified when another host has written entries.
    pub(in crate::cluster) async fn start(
        socket: &GossipSocket,
        number: u32,
        address: SocketAddr,
        changed: Arc<Notify>,
    ) -> anyhow::Result<Self> {
        let interval = if number == MEMBERSHIP_INSTANCE { MEMBERSHIP_INTERVAL } else { NETWORK_INTERVAL };
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(address.to_string(), rand::random::<u32>().into(), address),
            cluster_id: format!("overlay-agent {number}"),
            gossip_interval: interval,
            listen_addr: address,
            seed_nodes: vec![],
            // chitchat's failure detector only affects which hosts chitchat gossips with. The agent decides separately
            // which hosts are down.
            //
            // The detector computes its timeout from the recent gaps between heartbeats. Several heartbeats in quick
            // succession shorten the timeout, and a normal gap could then look like a failure. These arguments keep the
            // timeout at ten gossip intervals or more:
            // - `15.0`: the timeout as a multiple of the average gap (phi threshold).
            // - `10`: the number of gaps that are averaged.
            // - `interval * 10`: longer gaps are left out of the average.
            // - `interval * 2`: the initial estimate of the gap, which always remains part of the average.
            failure_detector_config: FailureDetectorConfig::new(15.0, 10, interval * 10, interval * 2, GRACE_PERIOD),
            marked_for_deletion_grace_period: GRACE_PERIOD,
            catchup_callback: None,
            // After each change, chitchat clones the state of every host that passes this predicate into a watch
            // channel. The agent never reads that channel, so reject all hosts to avoid the copies.
            extra_liveness_predicate: Some(Box::new(|_| false)),
        };
        let entries = vec![(JOINING.to_owned(), String::new())];
        let chitchat = spawn_chitchat(config, entries, &socket.instance(number)).await?;

        // Every update of a host's entries ends with a write of `COMMIT_MARKER`. So watch that key to learn which hosts
        // have written entries.
        let changed_hosts = Arc::<Mutex<BTreeSet<SocketAddr>>>::default();
        let hosts = changed_hosts.clone();
        let notify = move |event: chitchat::KeyChangeEvent<'_>| {
            hosts.lock().unwrap_or_else(PoisonError::into_inner).insert(event.node.gossip_advertise_addr);
            changed.notify_one();
        };
        let listener = chitchat.with_chitchat(|chitchat| chitchat.subscribe_event(COMMIT_MARKER, notify.clone())).await;
        let socket = socket.clone();
        Ok(Self { chitchat, socket, number, changed_hosts, started: Instant::now(), _listener: listener })
    }

    /// Returns the random id that distinguishes this instance from earlier instances on this host.
    pub(in crate::cluster) fn generation(&self) -> u64 {
        self.chitchat.chitchat_id().generation_id
    }

    pub(in crate::cluster) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the hosts that have written entries since the last call.
    pub(in crate::cluster) fn take_changed_hosts(&self) -> BTreeSet<SocketAddr> {
        std::mem::take(&mut self.changed_hosts.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends what [`Instance::write`] has changed to other hosts.
    pub(in crate::cluster) fn push(&self, written: &Written, hosts: impl Iterator<Item = SocketAddr>) {
        match written {
            Written::Nothing => {}
            Written::NeedsExchange => hosts.take(MAX_EXCHANGES).for_each(|host| self.gossip(host)),
            Written::Changes(message) => hosts.for_each(|host| self.socket.send(host, self.number, message.clone())),
        }
    }

    /// Exchanges the state with another host now, instead of at the next interval.
    pub(in crate::cluster) fn gossip(&self, address: SocketAddr) {
        // Ignore the error: it only means that the instance has ended.
        let _ = self.chitchat.gossip(address);
    }

    /// Whether chitchat's failure detector considers a host alive, and so gossips with it.
    pub(in crate::cluster) async fn is_live(&self, address: SocketAddr) -> bool {
        let has_address = |id: &ChitchatId| id.gossip_advertise_addr == address;
        self.chitchat.with_chitchat(|chitchat| chitchat.live_nodes().any(has_address)).await
    }

    /// Locks chitchat's state, so that reads and writes of this instance wait until the guard is dropped.
    #[cfg(test)]
    pub(in crate::cluster) async fn lock(&self) -> tokio::sync::OwnedMutexGuard<chitchat::Chitchat> {
        self.chitchat.chitchat().lock_owned().await
    }

    /// Replaces this host's entries.
    pub(in crate::cluster) async fn write(&self, entries: &BTreeMap<String, String>) -> Written {
        self.chitchat.with_chitchat(|chitchat| replace_entries(chitchat.self_node_state(), entries)).await
    }

    /// Calls a function with the states of all nodes, including this host's node.
    pub(in crate::cluster) async fn read<T>(&self, mut read: impl FnMut(&BTreeMap<ChitchatId, NodeState>) -> T) -> T {
        self.chitchat.with_chitchat(|chitchat| read(chitchat.node_states())).await
    }
}

/// Replaces the entries in this host's `state` with `new`, and ends the update with [`COMMIT_MARKER`].
fn replace_entries(state: &mut NodeState, new: &BTreeMap<String, String>) -> Written {
    let version = state.max_version();
    let stale: Vec<String> =
        entries(state).map(|(key, _)| key.to_owned()).filter(|key| !new.contains_key(key)).collect();
    stale.iter().for_each(|key| state.delete(key));
    new.iter().for_each(|(key, value)| state.set(key, value));

    let is_first = !state.contains_key(COMMIT_MARKER);
    if state.max_version() == version && !is_first {
        return Written::Nothing;
    }

    // chitchat ignores a write that does not change the value, so give `COMMIT_MARKER` a new value each time.
    state.set(COMMIT_MARKER, state.max_version() + 1);
    match encode_changes(state, version) {
        Some(message) if !is_first => Written::Changes(message),
        _ => Written::NeedsExchange,
    }
}

/// Whether a copy of a host's state is a consistent snapshot, rather than a partly received update.
pub(in crate::cluster) fn is_complete(state: &NodeState) -> bool {
    state.get_versioned(COMMIT_MARKER).is_some_and(|end| !end.is_deleted() && end.version == state.max_version())
}

/// Whether a host is still joining.
pub(in crate::cluster) fn is_joining(state: &NodeState) -> bool {
    state.contains_key(JOINING)
}

/// Returns a host's key-value pairs, without [`COMMIT_MARKER`].
pub(in crate::cluster) fn entries(state: &NodeState) -> impl Iterator<Item = (&str, &str)> {
    state.key_values().filter(|(key, _)| *key != COMMIT_MARKER)
}
