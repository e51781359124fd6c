//! Replicates the hosts, their networks and their endpoints between all agents, by gossip.
//!
//! [`Cluster`] writes this host's state to the gossip instances, reads the other hosts' states, and merges them into a
//! *view* of the remote endpoints, from which the agent programs the kernel.
//!
//! A local change reaches the other hosts in two steps. A method such as [`Cluster::publish`] stores the change, and
//! schedules a *write*. When the write is due, `Cluster::update` puts the change into the gossip instances, which
//! *advertise* it to the other hosts.

mod admission;
mod announcements;
mod catalog;
mod decision;
mod definitions;
mod gossip;
mod known_hosts;
mod list_edits;
mod list_exchange;
mod members;
mod merge;
mod problems;
mod removal;
pub(crate) mod stored;
mod subnets;
mod subscriptions;
#[cfg(test)]
pub(crate) mod tests;
mod tunnels;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_protocol::HostSubnets;
use system::log;
use tokio::time::Instant;

use crate::clock::unix_time;
use crate::config::Config;
use crate::host::{HostId, OwnAddresses};
use crate::networks::{EndpointChanges, IngressNetworks, LocalNetworks, RemoteNetworks, Vni};
use crate::transport::{Datagrams, Sockets};
use crate::wireguard::{Tunnel, TunnelHost};
pub use admission::Admission;
pub use announcements::KnownHost;
pub(crate) use announcements::Member;
pub use catalog::Catalog;
use gossip::schedule::{CHECK_INTERVAL, REMEMBER_INTERVAL, Schedule};
pub use list_edits::ListEdits;
pub(crate) use list_edits::PendingEdits;
pub use members::Members;
pub use subnets::claims::OwnClaim;
use subnets::claims::{Claims, Settled};
use subscriptions::{JOIN_TIMEOUT, ReadScope, Subscriptions};
pub use view::Changes;
use view::View;

/// What an agent remembers when it is restarted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PersistentState {
    /// The id of this host.
    pub id: HostId,
    /// This host's claims, by network.
    pub claims: BTreeMap<Vni, OwnClaim>,
    /// The other hosts that this agent knows, including unreachable hosts.
    pub hosts: Vec<KnownHost>,
    /// The catalog, including the networks that this host does not use.
    pub catalog: Catalog,
    /// The seeds that the agent has seen as members of the cluster at least once, by address.
    pub proven_seeds: BTreeSet<SocketAddr>,
    /// The cluster's edits of allow-lists.
    pub list_edits: ListEdits,
}

/// This host's membership in the cluster. The caller must keep awaiting [`Cluster::changed`], because the gossip state
/// is only read and written inside that future.
pub struct Cluster {
    members: Members,
    /// The networks whose endpoints this host receives from the other hosts.
    subscriptions: Subscriptions,
    claims: Claims,
    view: View,
    schedule: Schedule,
    /// The names of this host's overlays that are known not to use EVPN.
    pub(crate) agent_overlays: Vec<String>,
}

impl Cluster {
    /// Opens the UDP port and contacts the hosts in `config.seeds`. `state` is what the previous agent process saved.
    ///
    /// # Errors
    /// If the port is in use.
    pub async fn start(config: &Config, addresses: OwnAddresses, state: PersistentState) -> anyhow::Result<Self> {
        let sockets = Sockets::open(addresses.underlay, addresses.tunnel).await?;
        log::info(format!("{} has the address {}", config.name, addresses.advertised()));
        Self::start_on(sockets, addresses, config, state).await
    }

    /// Like [`Cluster::start`], but with sockets that are open already.
    pub(crate) async fn start_on(
        datagrams: impl Datagrams,
        addresses: OwnAddresses,
        config: &Config,
        mut state: PersistentState,
    ) -> anyhow::Result<Self> {
        let mut claims = Claims::new(std::mem::take(&mut state.claims));
        // Free the host subnets whose reservation expired while the agent was stopped. `renew` would also extend the
        // reservations of networks with local containers, but no containers are known yet (hence `|_| false`).
        claims.renew(|_| false, unix_time());

        let schedule = Schedule::new();
        let mut members = Members::start(datagrams, addresses, config, state, schedule.wake.clone()).await?;
        members.this.claims = claims.advertised();
        members.exclude_removed_hosts();
        let subscriptions = Subscriptions::new(schedule.wake.clone());
        Ok(Self { members, subscriptions, claims, view: View::default(), schedule, agent_overlays: Vec::new() })
    }

    /// Waits until hosts, endpoints or problems have changed, and returns the changes. Cancel safe.
    pub async fn changed(&mut self) -> Changes {
        loop {
            self.schedule.wait().await;
            self.update().await;
            if self.view.changes != Changes::Endpoints(EndpointChanges::new()) {
                return self.take_changes();
            }
        }
    }

    /// Returns what has changed in the cluster's hosts and endpoints since the last call, without waiting.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::replace(&mut self.view.changes, Changes::Endpoints(EndpointChanges::new()))
    }

    /// Reads what the other hosts have advertised by gossip, updates the view of their endpoints, and sends this host's
    /// own changes if they are due. If the future is cancelled, the next call completes the work.
    async fn update(&mut self) {
        // `schedule.last_full_read` is the time at which the gossip states of all hosts were last read. `take` clears
        // it, and only the last line of this function sets it again. So if this future is cancelled midway, the next
        // call reads all states.
        let last_full_read = self.schedule.last_full_read.take().filter(|time| time.elapsed() < CHECK_INTERVAL);
        // Reading the states of all hosts is usually unnecessary. If nothing but endpoints has changed, read only the
        // endpoints of the hosts that have advertised a change.
        let reads_all = self.subscriptions.is_joining()
            || last_full_read.is_none()
            || !self.members.gossip.take_changed_hosts().is_empty()
            || self.view.is_outdated;
        let last_full_read = match last_full_read {
            Some(time) if !reads_all => time,
            _ => Instant::now(),
        };

        if reads_all {
            if self.members.read().await {
                self.view.is_outdated = true;
                // Make `remember_and_expire` run below, without waiting for its interval.
                self.schedule.last_known_hosts_update = None;
            }
            self.schedule.needs_write |= self.members.raise_epoch();
        }
        let scope = if reads_all { ReadScope::AllHosts } else { ReadScope::ChangedHosts };
        self.subscriptions.read(scope, &mut self.members, &mut self.view).await;

        if self.schedule.last_known_hosts_update.is_none_or(|time| time.elapsed() >= REMEMBER_INTERVAL) {
            self.schedule.last_known_hosts_update = Some(Instant::now());
            self.remember_and_expire();
        }
        if self.schedule.last_reconnect.elapsed() >= REMEMBER_INTERVAL {
            self.schedule.last_reconnect = Instant::now();
            self.members.contact_absent_hosts();
            self.members.outdated().for_each(|host| self.members.socket.send_refusal(host.address));
        }
        if reads_all {
            self.settle_claims();
        }

        if self.schedule.is_write_due() {
            self.schedule.begin_write_interval();
            // The first write of this process makes the other hosts discard what the previous agent process advertised.
            // So postpone that write until the agent knows this host's networks and the other hosts' states, but at
            // most for `JOIN_TIMEOUT`.
            let is_ready = self.subscriptions.is_published && self.members.replicas.has_all_states;
            if (is_ready || self.members.gossip.age() >= JOIN_TIMEOUT) && !self.needs_wireguard_address() {
                self.write().await;
            }
        }

        // Exchange endpoints at once with the hosts whose heartbeats have just begun or resumed.
        if reads_all && let Some(returned) = self.members.update_alive() {
            let returned = returned.into_iter().filter_map(|address| self.members.replicas.get(address));
            returned.for_each(|host| self.subscriptions.gossip_with(host));
            self.view.changes = Changes::All;
        }
        if self.view.is_outdated {
            self.view.rebuild(&self.members);
        }
        self.schedule.last_full_read = Some(last_full_read);
    }

    /// Does the periodic housekeeping:
    ///
    /// - Updates the lists of the cluster's hosts and networks that the agent keeps across restarts.
    /// - Unsubscribes from a network if the ADD of its first local container has not finished in time.
    /// - Frees the host subnets in networks that have long had no local container.
    fn remember_and_expire(&mut self) {
        self.accept_own_removal();
        let Self { members, subscriptions, claims, view, schedule, .. } = self;
        view.is_outdated |= members.exclude_removed_hosts();
        schedule.needs_write |= members.update_known_hosts();
        schedule.needs_write |= members.merge_catalogs();
        schedule.needs_write |= members.merge_list_edits();
        members.note_proven_seeds();
        view.is_outdated |= members.forget_previous_addresses(|host| subscriptions.has_all_endpoints_of(host));

        // Unsubscribe from the networks that have waited too long for their first local container.
        subscriptions.retain(members, |_, network| !network.is_receive_only);
        if claims.renew(|vni| subscriptions.find_local(vni).is_some(), unix_time()) {
            self.advertise_claims();
        }
        self.complete_catalog();
    }

    /// Schedules sending this host's claims to the other hosts.
    fn advertise_claims(&mut self) {
        self.members.this.claims = self.claims.advertised();
        self.view.is_outdated = true;
        self.schedule.request_write();
    }

    /// Resolves conflicts over the host subnets that this host has claimed.
    fn settle_claims(&mut self) {
        for settled in self.claims.settle(&self.members.competition(), Instant::now()) {
            if let Settled::Lost { network, subnet, replacement } = settled {
                let consequence = match replacement {
                    Some(replacement) => {
                        format!("new containers on this host get addresses from {replacement} instead")
                    }
                    None => "this host needs a different host subnet, but has found no free one".to_owned(),
                };
                log::info(format!(
                    "network {network}: another host has also claimed the host subnet {subnet}; {consequence}"
                ));
            }
            self.advertise_claims();
        }
    }

    /// Sends this host's networks, claims and endpoints to the other hosts.
    async fn write(&mut self) {
        let networks = self.subscriptions.announcements(&self.claims);
        self.view.is_outdated |= self.members.this.networks != networks;
        self.members.this.networks = networks;

        self.members.write().await;
        self.claims.mark_announced(Instant::now());

        self.subscriptions.write(&mut self.members, &mut self.view).await;
        // If any network is still waiting for the other hosts' endpoints, schedule another write.
        self.schedule.needs_write = self.subscriptions.local().any(|(_, network)| !network.has_joined);
    }

    /// Stores this host's current networks and endpoints, and schedules sending them to the other hosts.
    ///
    /// # Errors
    /// If the UDP port is closed.
    pub async fn publish(&mut self, networks: &LocalNetworks) -> anyhow::Result<()> {
        let has_same_networks = self.subscriptions.local().map(|(vni, _)| vni).eq(networks.keys());
        // `subscriptions.publish` returns `true` if a container has gained an address. The other hosts get that change
        // at once.
        if self.subscriptions.publish(networks, &mut self.members).await? {
            self.schedule.expedite_write();
        } else if has_same_networks {
            self.schedule.wait_for_chained_plugins();
        }
        self.schedule.request_write();
        Ok(())
    }

    /// Whether this host's networks have been read from the kernel and passed to [`Cluster::publish`].
    pub(crate) const fn is_published(&self) -> bool {
        self.subscriptions.is_published
    }

    /// Releases this host's claim in a network, after the network was removed on this host.
    pub fn release(&mut self, vni: Vni) {
        if let Some(own) = self.claims.networks.remove(&vni) {
            // `cnm network rm` next sends `Request::Forget`. The agent needs the network's settings to handle that
            // request, so keep them until then.
            self.members.being_removed.insert(own.claim.network.name.clone(), own.claim.network);
        }
        self.advertise_claims();
    }

    /// Forgets a host that is down, and its endpoints. The host's next heartbeat restores both.
    pub fn forget(&mut self, address: SocketAddr) {
        self.members.replicas.forget(address);
        self.view.is_outdated = true;
        self.schedule.wake.notify_one();
    }

    /// Applies the seeds, the keys and the name of a new configuration.
    pub fn reload(&mut self, config: &Config) {
        self.schedule.needs_write |= self.members.reload(config);
    }

    /// Advertises how the other hosts reach this host through WireGuard.
    pub(crate) fn set_tunnel(&mut self, tunnel: Tunnel) {
        if self.members.this.announcement.tunnel.as_ref() != Some(&tunnel) {
            self.members.this.announcement.tunnel = Some(tunnel);
            self.schedule.request_write();
        }
    }

    /// Returns the members of the cluster.
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the endpoints of the other hosts, from which the agent writes the kernel's FDB and neighbour entries.
    /// The endpoints of unreachable hosts are included.
    ///
    /// If a local and a remote container have the same address, the result has it only if the remote container is
    /// newer. [`Cluster::problems`] reports the conflict.
    pub const fn remote(&self) -> &RemoteNetworks {
        &self.view.remote
    }

    /// Returns this host's claims, by network.
    pub const fn claims(&self) -> &BTreeMap<Vni, OwnClaim> {
        &self.claims.networks
    }

    /// Returns the host subnets of this host in a network.
    pub fn host_subnets(&self, vni: Vni) -> Option<HostSubnets> {
        self.claims.host_subnets(vni, &self.subscriptions.usage(vni, &self.members, &self.view), self.members.id)
    }

    /// Returns how many more containers this host can give an address in a network. `None` if the agent does not divide
    /// the network's subnets.
    pub(crate) fn count_free_addresses(&self, vni: Vni) -> Option<u32> {
        let usage = self.subscriptions.usage(vni, &self.members, &self.view);
        let own = self.claims.get(vni)?;
        let others = Vec::from_iter(self.members.known.iter().filter_map(|host| host.claims.get(&vni)));
        Some(u32::try_from(usage.count_available(own, &others)?).unwrap_or(u32::MAX))
    }

    /// Returns this host's networks with `ingress`, each with the range of ingress addresses that this host uses in the
    /// network.
    pub(crate) fn ingress_networks(&self) -> IngressNetworks {
        let claims = self.claims.iter().filter(|(_, claim)| claim.network.ingress);
        claims.map(|(vni, claim)| (vni, subnets::ingress::ingress_subnet(claim))).collect()
    }

    /// Returns the other hosts that advertise a WireGuard public key, including unreachable hosts.
    pub(crate) fn tunnel_hosts(&self) -> Vec<TunnelHost> {
        self.members.tunnel_hosts(|vni| self.subscriptions.networks.contains_key(&vni))
    }

    /// Whether this host must switch from advertising its underlay address to advertising its WireGuard address. That
    /// is the case if it has detected that it is behind NAT, and has an encrypted network. The agent switches by
    /// restarting its main loop, and advertises nothing until then.
    ///
    /// Without an encrypted network, NAT alone is no reason to switch:
    ///
    /// - WireGuard's port may be closed in the firewall, because the administrator had no reason to open it.
    /// - The underlay address may work in spite of NAT. For example, a cloud host passes through NAT when it contacts a
    ///   public address, but the other hosts can still reach it directly at its private address.
    pub fn needs_wireguard_address(&self) -> bool {
        let has_encrypted_network = self.claims.iter().any(|(_, claim)| claim.network.encrypted)
            || self.subscriptions.networks.values().any(|network| network.local.definition.encrypted);
        has_encrypted_network && self.members.has_discovered_nat()
    }

    /// Returns the tunnel addresses of the hosts from which this host has received all endpoints.
    ///
    /// For these hosts, [`Cluster::remote`] is complete. So the caller may delete their FDB and neighbour entries that
    /// match no endpoint in [`Cluster::remote`].
    ///
    /// The set is empty until this host's networks have been passed to [`Cluster::publish`], and whenever
    /// [`Cluster::remote`] is out of date.
    pub(crate) fn complete_hosts(&self) -> BTreeSet<IpAddr> {
        let is_merged = self.subscriptions.is_published && self.has_merged_all_networks() && !self.view.is_outdated;
        if !is_merged {
            return BTreeSet::new();
        }

        let complete = self.members.others().filter(|host| self.subscriptions.has_all_endpoints_of(host));
        // A host that has left its last network advertises no VTEP, although stale kernel entries may still point to
        // its former VTEP. So also return the IP address of each host's agent, which is usually the same as the VTEP.
        complete.flat_map(Member::addresses).collect()
    }

    /// Whether the agent has finished waiting for other hosts after its start: either all hosts' containers are known,
    /// or the wait has timed out.
    pub(crate) fn knows_all_hosts(&self) -> bool {
        let has_joined = self.members.replicas.has_all_states && !self.subscriptions.is_joining();
        self.has_merged_all_networks() && (has_joined || !self.members.is_starting())
    }

    /// Whether the other hosts' endpoints have been merged into [`Cluster::remote`] for each of this host's networks. A
    /// network appears there only after this host has advertised the network.
    fn has_merged_all_networks(&self) -> bool {
        self.subscriptions.local().all(|(vni, _)| self.view.remote.contains_key(vni))
    }
}
