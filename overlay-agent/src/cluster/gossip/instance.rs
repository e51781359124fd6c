//! A gossip instance: one key-value store that the library chitchat replicates between the hosts.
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
/// How long the gossip library keeps deleted entries and dead nodes (agent processes that send no heartbeats).
///
/// The period must be short: each gossip exchange begins with a list of all nodes, which must fit into one message, and
/// each agent restart leaves a dead node in that list for half of the period. If a host returns after the period, its
/// whole state is sent again.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// The gossip key that a host writes at the end of each update. A receiver has only part of an
/// update if this key is missing, or if another key has a newer version.
const COMMIT_MARKER: &str = "end";
/// The key that marks a host which has not written its entries yet, because it is waiting for the other hosts' entries.
const JOINING: &str = "joining";

/// The maximum number of hosts to which this host sends its whole gossip state directly. They relay the state to the
/// remaining hosts in about a second.
const MAX_EXCHANGES: usize = 100;

/// The result of [`Instance::write`], which says how the change must be sent to the other hosts.
pub(in crate::cluster) enum Written {
    Nothing,
    /// A full gossip exchange is needed: the other hosts do not know this process yet, or the changes exceed a message.
    NeedsExchange,
    /// The changes fit into this message, which can be sent directly.
    Changes(Vec<u8>),
}

/// One key-value store that is replicated by gossip. Dropping the value stops the gossip.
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
    /// Starts a gossip instance. `number` is [`MEMBERSHIP_INSTANCE`], or a VNI for that network's endpoints.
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
            // chitchat's failure detector only selects gossip partners; the agent decides itself which hosts are down.
            // The detector adapts to the message rate, so it could mistake a normal pause after a burst for a failure.
            // The arguments are the phi threshold, the number of samples, the maximum and initial heartbeat intervals,
            // and how long dead nodes are kept. They keep the detector's timeout at ten gossip intervals or more.
            failure_detector_config: FailureDetectorConfig::new(15.0, 10, interval * 10, interval * 2, GRACE_PERIOD),
            marked_for_deletion_grace_period: GRACE_PERIOD,
            catchup_callback: None,
            // After each change, chitchat clones the state of every host that passes this predicate into a watch
            // channel. The agent never reads that channel, so reject all hosts to avoid the copies.
            extra_liveness_predicate: Some(Box::new(|_| false)),
        };
        let entries = vec![(JOINING.to_owned(), String::new())];
        let chitchat = spawn_chitchat(config, entries, &socket.instance(number)).await?;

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
        self.chitchat
            .with_chitchat(|chitchat| chitchat.live_nodes().any(|id| id.gossip_advertise_addr == address))
            .await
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

/// Whether a host is still joining: it waits for the other hosts' gossip entries before it writes its own.
pub(in crate::cluster) fn is_joining(state: &NodeState) -> bool {
    state.contains_key(JOINING)
}

/// Returns a host's key-value pairs, without [`COMMIT_MARKER`].
pub(in crate::cluster) fn entries(state: &NodeState) -> impl Iterator<Item = (&str, &str)> {
    state.key_values().filter(|(key, _)| *key != COMMIT_MARKER)
}
