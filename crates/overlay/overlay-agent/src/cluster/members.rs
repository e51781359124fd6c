//! Tracks the hosts of the cluster: what each host advertises about itself by gossip, and whether it is alive.
//!
//! Another host counts as *alive* if its last heartbeat is less than 1.3 seconds old, and as *absent* otherwise. An
//! absent host can also be one or both of these:
//!
//! - *unreachable*: it has sent no heartbeat for five seconds, which is long enough to report it to the user.
//! - *down*: it ignores pings or has no valid cluster key. Only then are its containers disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::{OverlayDefinition, Vni};
use rand::seq::SliceRandom;
use system::log;
use tokio::sync::Notify;

use super::PersistentState;
use super::announcements::{HostAnnouncement, KnownHost, Member};
use super::catalog::Catalog;
use super::gossip::instance::{Instance, MEMBERSHIP_INSTANCE};
use super::gossip::replicas::{REPORT_TIMEOUT, Replicas};
use super::gossip::seeds::Seeds;
use super::known_hosts::{KnownHosts, RECENTLY_DOWN_SECONDS};
use super::list_edits::ListEdits;
use super::subnets::claims::Competition;
use crate::clock::{RESTART_GRACE_PERIOD, unix_time};
use crate::config::Config;
use crate::host::{HostId, OwnAddresses, wireguard_address};
use crate::transport::{Datagrams, GossipSocket};

/// How long hosts may take to answer before they count as missing, after the agent has started or a seed was added.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// How many known hosts the agent contacts each second while it reaches no other host.
const MAX_CONTACTS: usize = 8;
/// The average interval, in seconds, between attempts to contact a host that sends no heartbeats. These attempts
/// reunite the cluster after a network partition. An agent that reaches no host at all tries every second instead.
const RECONNECT_SECONDS: u32 = 10;

/// The members of the cluster: this host, and what it knows about the other hosts.
pub struct Members {
    pub(super) id: HostId,
    /// This host's underlay address and WireGuard address.
    pub(super) addresses: OwnAddresses,
    pub(crate) socket: GossipSocket,
    pub(super) seeds: Seeds,
    pub(super) gossip: Arc<Instance>,
    /// What this host advertises.
    pub(crate) this: Member,
    /// What the other hosts advertise. A host's replica is dropped when the host goes down.
    pub(super) replicas: Replicas,
    /// The other hosts and their reserved host subnets.
    pub(crate) known: KnownHosts,
    pub(super) catalog: Catalog,
    pub(super) list_edits: ListEdits,
    /// The last settings of each network that the user has removed on this host, by network name.
    ///
    /// A user changes a network for the whole cluster by removing it on one host, and creating it there with new
    /// settings. That is allowed only on a host whose old settings agree with the cluster's settings. This map keeps
    /// the old settings for that check.
    pub(super) removed_here: BTreeMap<String, OverlayDefinition>,
    /// This host's settings for each network that `cnm network rm` is in the middle of removing, by network name.
    ///
    /// That command first deletes the network's state file, and then sends `Request::Forget` to the agent. This map
    /// keeps the settings between the two steps.
    pub(super) being_removed: BTreeMap<String, OverlayDefinition>,
    /// The addresses of the seeds that this host has seen as members of the cluster at some time. If such a seed stops
    /// answering, it is not reported as a problem while other hosts are reachable.
    pub(super) proven_seeds: BTreeSet<SocketAddr>,
    /// The hosts that were alive at the last call of [`Members::update_alive`].
    alive: BTreeSet<SocketAddr>,
}

impl Members {
    /// Starts the membership gossip and contacts the seeds. `wake` is notified whenever another host advertises a
    /// change.
    pub(super) async fn start(
        datagrams: impl Datagrams,
        addresses: OwnAddresses,
        config: &Config,
        state: PersistentState,
        wake: Arc<Notify>,
    ) -> anyhow::Result<Self> {
        let PersistentState { id, hosts, catalog, proven_seeds, list_edits, claims: _ } = state;
        let address = addresses.advertised();
        let socket = GossipSocket::start(datagrams, address, config.keys.clone())?;
        let gossip = Arc::new(Instance::start(&socket, MEMBERSHIP_INSTANCE, address, wake).await?);
        let seeds = Seeds::contact(config.seeds.clone(), addresses.underlay, gossip.clone());

        let announcement = HostAnnouncement {
            name: config.name.clone(),
            epoch: 1,
            id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            key: config.preshared_keys.describe_first(),
            ..HostAnnouncement::default()
        };
        Ok(Self {
            id,
            addresses,
            socket,
            seeds,
            gossip,
            this: Member::new(address, announcement),
            replicas: Replicas::default(),
            known: KnownHosts::restore(&hosts),
            catalog,
            list_edits,
            removed_here: BTreeMap::new(),
            being_removed: BTreeMap::new(),
            proven_seeds,
            alive: BTreeSet::new(),
        })
    }

    /// Returns what the next agent process needs for its start, except the claims.
    pub(crate) fn persistent_state(&self) -> PersistentState {
        PersistentState {
            id: self.id,
            claims: BTreeMap::new(),
            hosts: self.known.to_saved(),
            catalog: self.catalog.clone(),
            proven_seeds: self.proven_seeds.clone(),
            list_edits: self.list_edits.clone(),
        }
    }

    /// Applies the seeds, the keys and the name of a new configuration. Returns whether this host's announcement has
    /// changed.
    pub(super) fn reload(&mut self, config: &Config) -> bool {
        let address = self.addresses.underlay;
        if config.port != address.port() || config.address.is_some_and(|configured| configured != address.ip()) {
            log::warn(format!(
                "the agent still uses {address}; to apply the new `address` or `port`, run \
                 `systemctl restart overlay-agent`"
            ));
        }

        self.socket.set_keys(config.keys.clone());
        self.seeds.replace(config.seeds.clone());
        let name = config.name.clone();
        let key = config.preshared_keys.describe_first();
        let new = HostAnnouncement { name, key, ..self.this.announcement.clone() };
        std::mem::replace(&mut self.this.announcement, new) != self.this.announcement
    }

    /// Copies the other hosts' announcements from the gossip state. Returns whether any announcement has changed.
    pub(super) async fn read(&mut self) -> bool {
        let generation = self.gossip.generation();
        self.gossip.read(|states| self.replicas.copy_hosts(states, generation)).await
    }

    /// Writes this host's announcements to the gossip state, and sends the changes to the other hosts.
    pub(super) async fn write(&self) {
        let written = self.gossip.write(&self.this.encode()).await;
        self.gossip.push(&written, self.others().map(|host| host.address));
    }

    /// Raises this agent's epoch above the epoch that the agent had before its restart. Returns whether the epoch has
    /// changed.
    ///
    /// Other hosts may still have this host's gossip state from before the restart. They prefer the state with the
    /// higher epoch.
    pub(super) fn raise_epoch(&mut self) -> bool {
        // The previous process's state comes back by gossip, stored under this host's own address.
        let previous = self.replicas.get(self.this.address).map_or(0, |host| host.announcement.epoch);
        let is_behind = previous >= self.this.announcement.epoch;
        if is_behind {
            self.this.announcement.epoch = previous + 1;
        }
        is_behind
    }

    /// Updates the set of live hosts. Returns the hosts that have become alive, or `None` if the set is unchanged.
    pub(super) fn update_alive(&mut self) -> Option<Vec<SocketAddr>> {
        let alive = self.others().map(|host| host.address).filter(|address| self.replicas.is_alive(*address)).collect();
        let before = std::mem::replace(&mut self.alive, alive);
        (before != self.alive).then(|| self.alive.difference(&before).copied().collect())
    }

    /// Updates the list of known hosts (`known`) from what the live hosts advertise. Then chooses which stopped and
    /// removed hosts this host advertises (`this.absent`), and returns whether that choice has changed.
    ///
    /// Gossip soon forgets a host that sends no heartbeats. A new member can therefore learn of a stopped or removed
    /// host only if a live host advertises it. Normally, the live host with the lowest id does this for the whole
    /// cluster.
    pub(super) fn update_known_hosts(&mut self) -> bool {
        let Self { id, this, replicas, known, socket, .. } = self;
        known.detect_pause();
        let mut alive: Vec<&Member> = replicas.live_hosts(this).collect();

        // To a new agent process, the arrival of a dead host's last state looks like a heartbeat. So a removed host
        // counts as alive only when it sends heartbeats steadily.
        let announcements = known.removed().chain(alive.iter().flat_map(|host| &host.absent));
        let removed_ids: BTreeSet<HostId> = announcements.filter(|host| host.is_removed).map(|host| host.id).collect();
        let was_removed = |host: &Member| removed_ids.contains(&host.announcement.id);
        alive.retain(|host| !was_removed(host) || replicas.is_steady(host.address));

        alive.iter().for_each(|host| known.add_live(host));
        for absent in alive.iter().flat_map(|host| &host.absent) {
            // Ignore an announcement that describes this host itself. Compare the address and the name as well as the
            // id, because a reinstallation gives this host a new id.
            let is_own = absent.id == *id || absent.is_replaced_by(this.address, &this.announcement.name);
            // Ignore a removal if the removed host has joined the cluster again.
            //
            // The host counts as back only after it has renewed its subnet reservations (`still_excludes` checks this).
            let is_back = |host: &&Member| {
                let is_same =
                    absent.id == host.announcement.id || absent.is_replaced_by(host.address, &host.announcement.name);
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

        let has_lowest_id = alive.iter().map(|host| host.announcement.id).all(|other_id| other_id > *id);
        let removals = known.removals(&alive, &replicas.excluded_alive).into_iter();
        let absent: Vec<KnownHost> = if has_lowest_id {
            known.absent().chain(removals).cloned().collect()
        } else {
            // Advertising the removed hosts is the job of the host with the lowest id, but that host may not know of
            // every removal yet. So this host adds the removals that are missing from all other live hosts' lists.
            let advertised = alive.iter().flat_map(|host| &host.absent).filter(|host| host.is_removed);
            let advertised: BTreeSet<_> = advertised.map(|host| (host.address, host.id, host.is_final)).collect();
            removals.filter(|host| !advertised.contains(&(host.address, host.id, host.is_final))).cloned().collect()
        };
        known.expire();

        let has_changed = this.absent != absent;
        this.absent = absent;
        has_changed
    }

    /// Notes in `proven_seeds` which seeds have turned out to be members of the cluster. A seed qualifies if it is this
    /// host itself, if its heartbeats arrive, or if it is in the list of known hosts.
    pub(super) fn note_proven_seeds(&mut self) {
        for seed in self.seeds.addresses() {
            let is_known = self.known.iter().any(|host| host.address == seed);
            if is_known || self.is_own_address(seed) || self.answers_at(seed) {
                self.proven_seeds.insert(seed);
            }
        }
    }

    /// Drops the stale gossip state of hosts that were removed from the cluster or have changed their IP address.
    /// Returns whether anything was dropped.
    ///
    /// Normally, a host's state is dropped when its address stops answering pings. But the address of a removed host,
    /// or the old address of a moved host, may keep answering.
    ///
    /// For a moved host, the state under the old address is dropped only after the host has advertised all its
    /// containers from the new address. This keeps the containers connected. `has_all_containers_of` must return
    /// whether all of a host's containers have been received.
    pub(super) fn forget_previous_addresses(&mut self, has_all_containers_of: impl Fn(&Member) -> bool) -> bool {
        let complete = self.replicas.live_hosts(&self.this).filter(|host| has_all_containers_of(host));
        let ids: BTreeSet<HostId> = complete.map(|host| host.announcement.id).chain([self.id]).collect();
        // A moved host has two states with the same id. Only the state under the new address is alive, so the filter
        // `!is_alive` below selects the old state.
        let removed_or_moved =
            self.others().filter(|host| self.known.is_removed(host) || ids.contains(&host.announcement.id));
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

    /// Returns the data that this host needs to choose host subnets without colliding with other hosts.
    pub(super) fn competition(&self) -> Competition<'_> {
        Competition { own_id: self.id, own_address: self.this.address, rivals: &self.known, unix_time: unix_time() }
    }

    /// Whether the agent was started a moment ago, so that other hosts may not have answered yet.
    pub(crate) fn is_starting(&self) -> bool {
        self.replicas.listening_time() < ANSWER_TIMEOUT
    }

    /// Returns the other hosts whose gossip state this host has. A host whose heartbeats have stopped stays in the list
    /// until a ping shows that it is down.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.replicas.hosts().filter(|host| host.address != self.this.address)
    }

    /// Returns the reachable hosts whose agents are too old (see [`Member::is_outdated`]).
    pub(super) fn outdated(&self) -> impl Iterator<Item = &Member> {
        self.other_machines().filter(|host| host.is_outdated() && !self.is_unreachable(host.address))
    }

    /// Like [`Members::others`], but omits the stale entry that this host leaves behind when its IP address changes.
    ///
    /// The stale entry has this host's id. A running clone of this machine has that id too, but is not omitted.
    pub(crate) fn other_machines(&self) -> impl Iterator<Item = &Member> + Clone {
        self.others().filter(|host| host.announcement.id != self.id || self.replicas.outlives_relay_delay(host.address))
    }

    /// Whether a heartbeat of `host` has arrived recently, directly or through another host. `false` may mean that only
    /// the host's agent has stopped, and that its containers still run.
    pub(crate) fn is_alive(&self, host: &Member) -> bool {
        self.replicas.is_alive(host.address)
    }

    /// Returns the gossip state of a known host. `None` if the host is down, or another host has taken its address.
    pub(super) fn find_member(&self, host: &KnownHost) -> Option<&Member> {
        self.replicas.get(host.address).filter(|member| member.announcement.id == host.id)
    }

    /// Whether `host`, an entry in the list of known hosts, is sending heartbeats. If a different host has taken over
    /// the address of `host`, its heartbeats do not count.
    pub(super) fn sends_heartbeats(&self, host: &KnownHost) -> bool {
        self.find_member(host).is_some_and(|member| self.is_alive(member))
    }

    /// Whether this host, with the hosts whose heartbeats arrive, is at most half of the cluster. It then cannot tell
    /// whether the other hosts are down, or go on working without it.
    ///
    /// Unless this host is alone, only the hosts that `cnm cluster ls` shows count: the user cannot remove the others.
    pub(super) fn is_cut_off(&self) -> bool {
        let running = self.known.iter().filter(|host| self.sends_heartbeats(host)).count();
        let absent = self.known.iter().filter(|host| !self.sends_heartbeats(host));
        let has_lost_address =
            |host: &KnownHost| self.replicas.get(host.address).is_some_and(|member| member.announcement.id != host.id);
        absent.filter(|host| running == 0 || (is_shown_while_down(host) && !has_lost_address(host))).count() > running
    }

    /// Whether an agent's heartbeats have been missing for long enough to report its host as unreachable.
    pub(crate) fn is_unreachable(&self, agent: SocketAddr) -> bool {
        self.replicas.heartbeat_age(agent) >= REPORT_TIMEOUT
    }

    /// Whether the agent at an address has sent heartbeats throughout the last second or more.
    pub(crate) fn is_steady(&self, agent: SocketAddr) -> bool {
        self.replicas.is_steady(agent)
    }

    pub(crate) fn heartbeat_age(&self, host: &Member) -> Duration {
        self.replicas.heartbeat_age(host.address)
    }

    /// Returns the WireGuard address of another host, if both hosts have WireGuard.
    pub(crate) fn wireguard_address_of(&self, host: &Member) -> Option<IpAddr> {
        if self.this.announcement.tunnel.is_none() || host.announcement.tunnel.is_none() {
            return None;
        }
        Some(wireguard_address(host.announcement.id).into())
    }

    /// Returns the hosts that are down, and that the user sees (`is_shown_while_down`).
    ///
    /// Returns no hosts just after the agent's start, when the other hosts may not have answered yet.
    pub(crate) fn hosts_down(&self) -> impl Iterator<Item = &KnownHost> {
        self.known.iter().filter(|host| {
            let is_listed = !self.is_starting() && !self.is_removed() && is_shown_while_down(host);
            is_listed && !self.others().any(|member| member.address == host.address)
        })
    }

    /// Chooses this host's tunnel address for a network whose configuration sets none. Normally, this is the underlay
    /// address on which the agent receives gossip.
    ///
    /// Returns `None` if some other host uses different addresses for gossip and for VXLAN (see
    /// [`agent_protocol::Response::Tunnel`]). With `None`, the plugin `vxlan-overlay` takes an address of the link that
    /// has the default route.
    pub(crate) fn default_tunnel_address(&self, vni: Vni) -> Option<IpAddr> {
        let uses_other_underlay =
            |host: &KnownHost| host.vteps.get(&vni).is_some_and(|vtep| *vtep != host.address.ip());
        if self.known.iter().any(uses_other_underlay) { None } else { Some(self.addresses.underlay.ip()) }
    }

    /// Returns the UDP address of this host's agent.
    pub(crate) const fn own_address(&self) -> SocketAddr {
        self.addresses.underlay
    }

    /// Whether the host at `address` is assumed to have a valid cluster key. Normally, the host must have proved this
    /// by sending an authenticated datagram.
    ///
    /// For a minute after the agent's start, no proof is required, because the host may have sent its proof to the
    /// previous agent process. Removing a key from the configuration ends this grace period, so that hosts which have
    /// only that key are locked out at once.
    pub(crate) fn may_have_key(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        statistics.authenticated.contains(&address)
            || (!statistics.has_removed_key && self.gossip.age() < RESTART_GRACE_PERIOD)
    }

    /// Returns the addresses of the seeds, in the order of the configuration.
    pub(crate) fn seed_addresses(&self) -> Vec<SocketAddr> {
        self.seeds.addresses()
    }
}

/// Whether the user sees a host that is down: for a day, and afterwards as long as it has host subnets reserved.
fn is_shown_while_down(host: &KnownHost) -> bool {
    unix_time().saturating_sub(host.last_heartbeat) < RECENTLY_DOWN_SECONDS || !host.subnets().is_empty()
}
