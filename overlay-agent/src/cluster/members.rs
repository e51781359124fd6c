//! The hosts of the cluster: what each advertises about itself by gossip, and whether it is alive.
//!
//! - A seed is a host in the configuration that the agent contacts first, to learn the other hosts.
//! - The catalog is the replicated list of the cluster's networks.
//! - A claim reserves host subnets: ranges of an overlay's subnet from which only one host assigns addresses.
//!
//! A host is "alive" for 1.3 seconds after each heartbeat, and "absent" otherwise. An absent host can also be one or
//! both of these:
//!
//! - "unreachable": it has sent no heartbeat for five seconds, which is long enough to report it to the user.
//! - "down": it ignores pings or has no valid cluster key. Only then are its containers disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::OverlayDefinition;
use agent_protocol::Vni;
use ipnet::IpNet;
use rand::seq::SliceRandom;
use tokio::sync::Notify;
use tracing::warn;

use super::catalog::Catalog;
use super::gossip::instance::{Instance, MEMBERSHIP_INSTANCE};
use super::gossip::replicas::{REPORT_TIMEOUT, Replicas};
use super::gossip::seeds::Seeds;
use super::known_hosts::{KnownHosts, RECENTLY_DOWN_SECONDS};
use super::records::{HostRecord, KnownHost, Member};
use super::subnets::claims::Competition;
use crate::clock::{RESTART_GRACE_PERIOD, unix_time};
use crate::config::Config;
use crate::host::{HostId, OwnAddresses, wireguard_address};
use crate::transport::{Datagrams, GossipSocket, Statistics};
use crate::upgrade;

/// How long hosts may take to answer before they count as missing, after the agent has started or a seed was added.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// How many known hosts the agent contacts each second while it reaches no other host.
const MAX_CONTACTS: usize = 8;
/// The average seconds between attempts to contact an absent host while other hosts are reachable. These attempts
/// reconnect the sides of a network partition.
const RECONNECT_SECONDS: u32 = 10;

/// The members of the cluster: this host, and what it knows about the other hosts.
pub struct Members {
    pub(super) id: HostId,
    /// This host's underlay address and WireGuard address.
    pub(super) addresses: OwnAddresses,
    pub(super) socket: GossipSocket,
    pub(super) seeds: Seeds,
    pub(super) gossip: Arc<Instance>,
    /// What this host advertises.
    pub(super) this: Member,
    /// What the other hosts advertise.
    pub(super) replicas: Replicas,
    /// The long-term list of the other hosts, which keeps a host and its claims for 30 days after its last heartbeat.
    pub(crate) known: KnownHosts,
    pub(super) catalog: Catalog,
    /// The last definition of each network that was removed on this host. If this definition is compatible with the
    /// cluster's, the host is allowed to create the network again with other settings.
    pub(super) removed_here: BTreeMap<String, OverlayDefinition>,
    /// This host's definition of each network whose removal has begun: `cnm network rm` has deleted the claim's state
    /// file, but its `Request::Forget` has not arrived yet.
    pub(super) being_removed: BTreeMap<String, OverlayDefinition>,
    /// The addresses of the seeds that are known to have belonged to the cluster.
    pub(super) proven_seeds: BTreeSet<SocketAddr>,
    /// The hosts that were alive at the last call of [`Members::update_alive`].
    alive: BTreeSet<SocketAddr>,
}

impl Members {
    /// Starts the membership gossip and contacts the seeds. Changes of other hosts notify `wake`.
    pub(super) async fn start(
        datagrams: impl Datagrams,
        addresses: OwnAddresses,
        config: &Config,
        id: HostId,
        known: KnownHosts,
        wake: Arc<Notify>,
    ) -> anyhow::Result<Self> {
        let address = addresses.advertised();
        let socket = GossipSocket::start(datagrams, address, config.keys.clone())?;
        let gossip = Arc::new(Instance::start(&socket, MEMBERSHIP_INSTANCE, address, wake).await?);
        let seeds = Seeds::contact(config.seeds.clone(), addresses.underlay, gossip.clone());

        let version = Some(env!("CARGO_PKG_VERSION").to_owned());
        let record =
            HostRecord { name: config.name.clone(), epoch: 1, id: Some(id), version, tunnel: None, has_left: false };
        let this = Member::new(address, record);
        Ok(Self {
            id,
            addresses,
            socket,
            seeds,
            gossip,
            this,
            replicas: Replicas::new(),
            known,
            catalog: Catalog::default(),
            removed_here: BTreeMap::new(),
            being_removed: BTreeMap::new(),
            proven_seeds: BTreeSet::new(),
            alive: BTreeSet::new(),
        })
    }

    /// Applies the seeds, the keys and the name of a new configuration. Returns whether the name has changed.
    pub(super) fn reload(&mut self, config: &Config) -> bool {
        let address = self.addresses.underlay;
        if config.port != address.port() || config.address.is_some_and(|configured| configured != address.ip()) {
            warn!("`address` and `port` are still {address}: run `systemctl restart overlay-agent` to change them");
        }

        self.socket.set_keys(config.keys.clone());
        self.seeds.replace(config.seeds.clone());
        let has_changed = self.this.record.name != config.name;
        self.this.record.name.clone_from(&config.name);
        has_changed
    }

    /// Copies the other hosts' records from the gossip state. Returns whether any record has changed.
    pub(super) async fn read(&mut self) -> bool {
        let generation = self.gossip.generation();
        self.gossip.read(|states| self.replicas.copy_hosts(states, generation)).await
    }

    pub(super) async fn write(&self) {
        let written = self.gossip.write(&self.this.encode()).await;
        self.gossip.push(&written, self.others().map(|host| host.address));
    }

    /// Makes this process's epoch (its restart counter) higher than the previous agent process's epoch, so that other
    /// hosts prefer this process's state. Returns whether the epoch has changed.
    pub(super) fn raise_epoch(&mut self) -> bool {
        let previous = self.replicas.get(self.this.address).map_or(0, |host| host.record.epoch);
        let is_behind = previous >= self.this.record.epoch;
        if is_behind {
            self.this.record.epoch = previous + 1;
        }
        is_behind
    }

    /// Updates the set of live hosts. Returns the hosts that have become alive, or `None` if the set is unchanged.
    pub(super) fn update_alive(&mut self) -> Option<Vec<SocketAddr>> {
        let alive = self.others().map(|host| host.address).filter(|address| self.replicas.is_alive(*address)).collect();
        let before = std::mem::replace(&mut self.alive, alive);
        (before != self.alive).then(|| self.alive.difference(&before).copied().collect())
    }

    /// Updates `known`, the long-term list of hosts. Returns whether this host must advertise a changed `absent` list.
    ///
    /// Gossip soon forgets an absent host. So the live host with the lowest id advertises a list of the hosts that are
    /// absent, or were removed with `cnm cluster rm`.
    pub(super) fn update_known_hosts(&mut self) -> bool {
        let Self { id, this, replicas, known, socket, .. } = self;
        let alive: Vec<&Member> = replicas.live_hosts(this).collect();

        alive.iter().for_each(|host| known.add_live(host));
        for absent in alive.iter().flat_map(|host| &host.absent) {
            // Ignore records about this host, including those with the id that it had before a reinstallation.
            let is_own = absent.id == Some(*id) || absent.is_replaced_by(this.address, &this.record.name);
            // Ignore the removal of a host that is alive again, unless it still has claims from before the removal.
            let is_back = |host: &&Member| {
                let is_same = absent.id == host.record.id || absent.is_replaced_by(host.address, &host.record.name);
                host.address == absent.address && is_same && !absent.still_excludes(host)
            };
            let has_returned = absent.is_removed && alive.iter().any(is_back);
            if !is_own && !has_returned {
                known.add_absent(absent);
            }
        }
        known.remove_previous_addresses(*id, &alive);

        // Send a handshake to each host from which no datagram has arrived directly. Its reply proves that it has a
        // valid cluster key. In a large cluster, two hosts may otherwise not talk directly for minutes.
        for host in alive.iter().filter(|host| !socket.statistics().authenticated.contains(&host.address)) {
            socket.send_handshake(host.address);
        }

        let has_lowest_id = alive.iter().filter_map(|host| host.record.id).all(|other_id| other_id > *id);
        let removals = known.removals(&alive).into_iter();
        let absent: Vec<KnownHost> = if has_lowest_id {
            known.absent().chain(removals).cloned().collect()
        } else {
            // Another host has the lowest id, and must learn of each removal to advertise it. So advertise the removals
            // that no other live host advertises yet.
            let advertised = alive.iter().flat_map(|host| &host.absent).filter(|host| host.is_removed);
            let advertised: BTreeSet<_> = advertised.map(|host| (host.address, host.id)).collect();
            removals.filter(|host| !advertised.contains(&(host.address, host.id))).cloned().collect()
        };
        known.expire();

        let has_changed = this.absent != absent;
        this.absent = absent;
        has_changed
    }

    pub(super) fn note_proven_seeds(&mut self) {
        for seed in self.seeds.addresses() {
            if self.is_own_address(seed) || self.answers_at(seed) || self.known.iter().any(|host| host.address == seed)
            {
                self.proven_seeds.insert(seed);
            }
        }
    }

    /// Merges the live hosts' lists of networks (catalogs) into this host's catalog. To avoid duplicates, this host
    /// advertises only the entries that no live host with a lower id advertises. Returns whether those entries have
    /// changed.
    pub(super) fn merge_catalogs(&mut self) -> bool {
        self.catalog.merge(self.replicas.live_hosts(&self.this).map(|host| &host.catalog));
        let hosts_with_lower_id = self.replicas.live_hosts(&self.this).filter(|host| host.record.id < Some(self.id));
        let advertised = self.catalog.without(hosts_with_lower_id.map(|host| &host.catalog));

        let has_changed = self.this.catalog != advertised;
        self.this.catalog = advertised;
        has_changed
    }

    /// Forgets removed hosts, and the previous addresses of hosts whose address has changed. Returns whether anything
    /// was forgotten.
    ///
    /// A previous address is forgotten once all endpoints have arrived from the new address (`is_complete`), so the
    /// containers stay connected. Waiting for the previous address to be down would not work: it may still answer
    /// pings.
    pub(super) fn forget_previous_addresses(&mut self, is_complete: impl Fn(&Member) -> bool) -> bool {
        let complete = self.replicas.live_hosts(&self.this).filter(|host| is_complete(host));
        let ids: BTreeSet<HostId> = complete.filter_map(|host| host.record.id).chain([self.id]).collect();
        let removed_or_moved = self
            .others()
            .filter(|host| self.known.is_removed(host) || host.record.id.is_some_and(|id| ids.contains(&id)));
        let previous: Vec<SocketAddr> =
            removed_or_moved.map(|host| host.address).filter(|address| !self.replicas.is_alive(*address)).collect();

        previous.iter().for_each(|address| self.replicas.forget(*address));
        !previous.is_empty()
    }

    /// Contacts some of the known hosts that are not alive, so that the cluster does not depend on its seeds. Call it
    /// once a second.
    pub(super) fn contact_absent_hosts(&self) {
        let is_alone = self.replicas.live_hosts(&self.this).next().is_none();
        if !is_alone && !rand::random_ratio(1, RECONNECT_SECONDS) {
            return;
        }

        // Contact a host that has been down for more than a day (`RECENTLY_DOWN_SECONDS`) only if no other host is
        // reachable: its address may belong to an unrelated machine by now.
        let is_wanted =
            |host: &KnownHost| is_alone || unix_time().saturating_sub(host.last_heartbeat) < RECENTLY_DOWN_SECONDS;
        let absent = self.known.iter().filter(|host| is_wanted(host) && !self.replicas.is_alive(host.address));
        let mut absent: Vec<SocketAddr> = absent.map(|host| host.address).collect();
        absent.shuffle(&mut rand::rng());
        absent.into_iter().take(if is_alone { MAX_CONTACTS } else { 1 }).for_each(|host| self.gossip.gossip(host));
    }

    pub(super) fn competition(&self) -> Competition<'_> {
        Competition { own_id: self.id, own_address: self.this.address, rivals: &self.known, unix_time: unix_time() }
    }

    /// Whether the agent was started a moment ago, so that other hosts may not have answered yet.
    pub(super) fn is_starting(&self) -> bool {
        self.replicas.listening_time() < ANSWER_TIMEOUT
    }

    /// Returns all other hosts with a replicated state, including absent hosts that are not yet known to be down.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.replicas.hosts().filter(|host| host.address != self.this.address)
    }

    /// Like [`Members::others`], but without this host's stale entry from before an address change. A cloned machine
    /// also has this host's id, but is included because its heartbeats keep arriving (`outlives_relay_delay`).
    pub(super) fn other_machines(&self) -> impl Iterator<Item = &Member> + Clone {
        self.others().filter(|host| host.record.id != Some(self.id) || self.replicas.outlives_relay_delay(host.address))
    }

    /// Whether a heartbeat of `host` has arrived recently, directly or relayed. Even without heartbeats, its containers
    /// may still run.
    pub(crate) fn is_alive(&self, host: &Member) -> bool {
        self.replicas.is_alive(host.address)
    }

    /// Whether a remembered host is alive. Heartbeats of another host that has taken over its address do not count.
    pub(super) fn sends_heartbeats(&self, host: &KnownHost) -> bool {
        self.replicas.get(host.address).is_some_and(|member| member.record.id == host.id && self.is_alive(member))
    }

    /// Whether an agent's heartbeats have been missing for long enough to report its host as unreachable.
    pub(crate) fn is_unreachable(&self, agent: SocketAddr) -> bool {
        self.replicas.heartbeat_age(agent) >= REPORT_TIMEOUT
    }

    /// Whether the agent at an address has sent heartbeats throughout the last second or more.
    pub(crate) fn is_steady(&self, agent: SocketAddr) -> bool {
        self.replicas.is_steady(agent)
    }

    /// Returns the time since the last heartbeat of `host` arrived, directly or relayed.
    pub(crate) fn heartbeat_age(&self, host: &Member) -> Duration {
        self.replicas.heartbeat_age(host.address)
    }

    /// Returns the WireGuard address of another host, if both hosts have WireGuard.
    pub(crate) fn wireguard_address_of(&self, host: &Member) -> Option<IpAddr> {
        if self.this.record.tunnel.is_none() || host.record.tunnel.is_none() {
            return None;
        }
        Some(wireguard_address(host.record.id?).into())
    }

    /// Returns the hosts that are down, if they went down within the last day or still have host subnets.
    pub(crate) fn hosts_down(&self) -> impl Iterator<Item = &KnownHost> {
        self.known.iter().filter(|host| {
            let is_recent = unix_time().saturating_sub(host.last_heartbeat) < RECENTLY_DOWN_SECONDS;
            let is_listed = !self.is_starting() && (is_recent || !host.subnets().is_empty());
            is_listed && !self.others().any(|member| member.address == host.address)
        })
    }

    /// Returns the VXLAN tunnel address (VTEP) for a network whose configuration sets none: normally the agent's own
    /// address.
    ///
    /// Returns `None` if another host uses different addresses for its tunnel and its agent. Versions before 0.2.0 are
    /// assumed to do so if their VTEP is unknown. With `None`, the plugin takes an address of the default route's link,
    /// as such hosts do, so that all tunnels use the same underlay.
    pub(crate) fn default_tunnel_address(&self, vni: Vni) -> Option<IpAddr> {
        let may_use_other_underlay = |host: &KnownHost| {
            let is_recent = unix_time().saturating_sub(host.last_heartbeat) < RECENTLY_DOWN_SECONDS;
            match host.vteps.get(&vni) {
                Some(vtep) => *vtep != host.address.ip(),
                None => is_recent && upgrade::is_before_0_2_0(host.version.as_deref()),
            }
        };
        if self.known.iter().any(may_use_other_underlay) { None } else { Some(self.addresses.underlay.ip()) }
    }

    pub(crate) fn own_subnets(&self) -> BTreeSet<IpNet> {
        self.this.subnets()
    }

    /// Returns the UDP address of this host's agent.
    pub(crate) const fn own_address(&self) -> SocketAddr {
        self.addresses.underlay
    }

    pub(crate) const fn socket(&self) -> &GossipSocket {
        &self.socket
    }

    /// Whether a host counts as having a valid cluster key: normally, if an authenticated datagram has arrived from it.
    ///
    /// Shortly after the agent's start, all hosts count, because their datagrams may have gone to the previous agent
    /// process. This exception ends when a key is removed from the configuration.
    pub(crate) fn may_have_key(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        statistics.authenticated.contains(&address)
            || (!statistics.has_removed_key && self.gossip.age() < RESTART_GRACE_PERIOD)
    }

    /// Returns the addresses of the seeds, in the order of the configuration.
    pub(crate) fn seed_addresses(&self) -> Vec<SocketAddr> {
        self.seeds.addresses()
    }

    pub(crate) fn statistics(&self) -> Statistics {
        self.socket.statistics().clone()
    }
}
