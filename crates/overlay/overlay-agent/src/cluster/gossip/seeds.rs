//! Contacts the seeds. From a seed, this host learns of all other hosts in the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::instance::Instance;

/// How often the agent contacts a seed from which no heartbeats arrive.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two DNS lookups of a seed from which no heartbeats arrive.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The address of each seed, or `None` if its name cannot be resolved.
type Addresses = BTreeMap<String, Option<SocketAddr>>;

/// The configured seeds, and the background task that resolves their names and contacts them.
pub(in crate::cluster) struct Seeds {
    names: watch::Sender<Vec<String>>,
    addresses: watch::Receiver<Addresses>,
    /// The seeds that a reload of the configuration has added, each with the time of that reload.
    added: BTreeMap<String, Instant>,
    _task: JoinSet<()>,
}

impl Seeds {
    /// Starts a task that contacts the seeds, except a seed at `own_address`. Dropping the returned value stops the
    /// task.
    pub(in crate::cluster) fn contact(names: Vec<String>, own_address: SocketAddr, membership: Arc<Instance>) -> Self {
        let names = watch::Sender::new(names);
        let (sender, addresses) = watch::channel(Addresses::new());
        let mut task = JoinSet::new();
        task.spawn(contact_seeds(names.subscribe(), own_address, membership, sender));
        Self { names, addresses, added: BTreeMap::new(), _task: task }
    }

    /// Replaces the list of seeds after a reload of the configuration.
    pub(in crate::cluster) fn replace(&mut self, names: Vec<String>) {
        let previous = self.names.send_replace(names.clone());
        self.added.retain(|name, _| names.contains(name));
        self.added.extend(names.into_iter().filter(|name| !previous.contains(name)).map(|name| (name, Instant::now())));
    }

    /// Whether a reload of the configuration has added the seed `name` within the last `time`.
    pub(in crate::cluster) fn was_added_within(&self, name: &str, time: Duration) -> bool {
        self.added.get(name).is_some_and(|added| added.elapsed() < time)
    }

    /// Returns the result of the DNS lookup of each seed.
    pub(in crate::cluster) fn resolved(&self) -> Addresses {
        self.addresses.borrow().clone()
    }

    /// Returns the addresses of the seeds, in the order of the configuration.
    pub(in crate::cluster) fn addresses(&self) -> Vec<SocketAddr> {
        let addresses = self.addresses.borrow();
        self.names.borrow().iter().filter_map(|name| *addresses.get(name)?).collect()
    }
}

/// The state of the DNS lookups for one seed.
struct Seed {
    address: Option<SocketAddr>,
    /// The earliest time for the next DNS lookup. A seed is not looked up while its heartbeats arrive.
    next_lookup: Instant,
    /// How long to wait between the next DNS lookup and the one after it. Doubles with each lookup, up to
    /// [`MAX_PAUSE`].
    pause: Duration,
}

/// Once a second, contacts each seed from which no heartbeats arrive. Sends the seeds' resolved addresses to
/// `addresses`.
///
/// This continues after the host has joined the cluster. So the two sides of a network partition find each other again
/// through the seeds, even if they have forgotten each other's hosts.
async fn contact_seeds(
    mut configured: watch::Receiver<Vec<String>>,
    own_address: SocketAddr,
    membership: Arc<Instance>,
    addresses: watch::Sender<Addresses>,
) {
    let mut seeds: BTreeMap<String, Seed> = BTreeMap::new();
    loop {
        let names = configured.borrow_and_update().clone();
        seeds.retain(|name, _| names.contains(name));

        for name in names {
            let unresolved = Seed { address: None, next_lookup: Instant::now(), pause: INTERVAL };
            let seed = seeds.entry(name.clone()).or_insert(unresolved);
            if let Some(address) = seed.address
                && (address == own_address || membership.is_live(address).await)
            {
                seed.pause = INTERVAL;
                continue;
            }

            if seed.next_lookup <= Instant::now() {
                seed.address = resolve(&name, own_address).await.or(seed.address);
                seed.next_lookup = Instant::now() + seed.pause;
                seed.pause = (seed.pause * 2).min(MAX_PAUSE);
            }
            if let Some(address) = seed.address.filter(|address| *address != own_address) {
                membership.gossip(address);
            }
        }

        addresses.send_replace(seeds.iter().map(|(name, seed)| (name.clone(), seed.address)).collect());
        // Wait for `INTERVAL`, or until the list of seeds changes. `changed()` fails if `Seeds` was dropped, and the
        // task then ends.
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, configured.changed()).await {
            return;
        }
    }
}

/// Resolves the name of a host to an address of the same family as this host's.
async fn resolve(name: &str, own_address: SocketAddr) -> Option<SocketAddr> {
    let mut addresses = tokio::net::lookup_host((name, own_address.port())).await.ok()?;
    let address = addresses.find(|address| address.is_ipv4() == own_address.is_ipv4())?;
    // A name that resolves to a loopback address means this host: on Debian, /etc/hosts maps the host's own name to
    // 127.0.1.1.
    let is_own_name = address.ip().is_loopback() && !own_address.ip().is_loopback();
    Some(if is_own_name { own_address } else { address })
}
