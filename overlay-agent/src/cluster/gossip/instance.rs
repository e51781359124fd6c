//! One gossip instance: key-value pairs that each host writes, and that chitchat copies to all other hosts.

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
use crate::transport::Port;

/// How often the gossip instance for hosts exchanges its state with three other hosts. These exchanges carry the
/// heartbeats.
const HOSTS_INTERVAL: Duration = Duration::from_millis(500);
/// How often the gossip instance of a network exchanges its state. Changes are sent at once, so this only repairs lost
/// messages.
const NETWORK_INTERVAL: Duration = Duration::from_secs(2);
/// How long chitchat keeps deleted entries and dead nodes. Its messages list a dead node for half of this time.
///
/// Each start of an agent adds a node, and all nodes must fit in one message, so this must not be long. The state of a
/// host that returns later is copied completely.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// The key that a host writes last. A copy of its state is incomplete if it lacks this key, or has newer entries.
const END: &str = "end";
/// The key that marks a host which has not written its entries yet, because it is waiting for the other hosts' entries.
const JOINING: &str = "joining";

/// The maximum number of hosts that get the whole state directly. They relay it to the remaining hosts in about a
/// second.
const MAX_EXCHANGES: usize = 100;

/// What [`Instance::write`] has changed.
pub(in crate::cluster) enum Written {
    Nothing,
    /// The whole state must be exchanged: these are the first entries of this process, or too many for one message.
    First,
    /// The changes fit into this message, which can be sent directly.
    Changes(Vec<u8>),
}

/// One gossip instance. It ends when it is dropped.
pub(in crate::cluster) struct Instance {
    chitchat: ChitchatHandle,
    port: Port,
    number: u32,
    /// The hosts that have written entries since the last call of [`Instance::take_changed_hosts`].
    changed_hosts: Arc<Mutex<BTreeSet<SocketAddr>>>,
    started: Instant,
    _listener: ListenerHandle,
}

impl Instance {
    /// Starts an instance: number 0 for the hosts, otherwise the VNI of a network. `changed` is notified when another
    /// host has written entries.
    pub(in crate::cluster) async fn start(
        port: &Port,
        number: u32,
        address: SocketAddr,
        changed: Arc<Notify>,
    ) -> anyhow::Result<Self> {
        let interval = if number == 0 { HOSTS_INTERVAL } else { NETWORK_INTERVAL };
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(address.to_string(), rand::random::<u32>().into(), address),
            cluster_id: format!("overlay-agent {number}"),
            gossip_interval: interval,
            listen_addr: address,
            seed_nodes: vec![],
            // The failure detector only decides with whom chitchat exchanges its state. It must not mistake the pause
            // after a burst of messages for a failed host: with these values, the timeout is at least ten intervals.
            failure_detector_config: FailureDetectorConfig::new(15.0, 10, interval * 10, interval * 2, GRACE_PERIOD),
            marked_for_deletion_grace_period: GRACE_PERIOD,
            catchup_callback: None,
            // Select no host: after each change, chitchat would copy the states of the selected hosts for its watchers,
            // and the agent has no watchers.
            extra_liveness_predicate: Some(Box::new(|_| false)),
        };
        let entries = vec![(JOINING.to_owned(), String::new())];
        let chitchat = spawn_chitchat(config, entries, &port.instance(number)).await?;

        let changed_hosts = Arc::<Mutex<BTreeSet<SocketAddr>>>::default();
        let hosts = changed_hosts.clone();
        let notify = move |event: chitchat::KeyChangeEvent<'_>| {
            hosts.lock().unwrap_or_else(PoisonError::into_inner).insert(event.node.gossip_advertise_addr);
            changed.notify_one();
        };
        let listener = chitchat.with_chitchat(|chitchat| chitchat.subscribe_event(END, notify.clone())).await;
        let port = port.clone();
        Ok(Self { chitchat, port, number, changed_hosts, started: Instant::now(), _listener: listener })
    }

    /// Returns the random number that distinguishes this instance from earlier instances on this host.
    pub(in crate::cluster) fn generation(&self) -> u64 {
        self.chitchat.chitchat_id().generation_id
    }

    /// Returns the time since the start of the instance.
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
            // A full exchange is needed, so that the hosts learn that this process exists.
            Written::First => hosts.take(MAX_EXCHANGES).for_each(|host| self.gossip(host)),
            Written::Changes(message) => hosts.for_each(|host| self.port.send(host, self.number, message.clone())),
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

    let is_first = !state.contains_key(END);
    if state.max_version() == version && !is_first {
        return Written::Nothing;
    }

    state.set(END, state.max_version() + 1);
    match encode_changes(state, version) {
        Some(message) if !is_first => Written::Changes(message),
        _ => Written::First,
    }
}

/// Whether a copy of a host's state is a consistent snapshot, rather than a partly received update.
pub(in crate::cluster) fn is_complete(state: &NodeState) -> bool {
    state.get_versioned(END).is_some_and(|end| !end.is_deleted() && end.version == state.max_version())
}

/// Whether a host has not written its entries yet.
pub(in crate::cluster) fn is_joining(state: &NodeState) -> bool {
    state.contains_key(JOINING)
}

/// Returns the entries of a complete state.
pub(in crate::cluster) fn entries(state: &NodeState) -> impl Iterator<Item = (&str, &str)> {
    state.key_values().filter(|(key, _)| *key != END)
}
