//! Replicates the hosts, their networks and their endpoints (container interfaces) between all agents, by gossip.
//!
//! A *gossip instance* is a key-value store that the library chitchat replicates. All hosts share one instance, in
//! which each host describes itself and its networks. In addition, each network has its own instance for its endpoints.
//! A host *subscribes* only to the networks that it uses, so it receives no other endpoints.
//!
//! [`Cluster`] writes this host's state to these instances, reads the other hosts' states, and merges them into a
//! *view* of the remote endpoints, from which the agent programs the kernel. The hosts also exchange:
//!
//! - *Claims*. Each host assigns container addresses from its own ranges of an overlay's subnet, its *host subnets*. A
//!   claim announces that a host has reserved such ranges.
//! - The *catalog*, which lists the settings of all networks in the cluster.

mod admission;
mod catalog;
mod decision;
mod definitions;
mod gossip;
mod known_hosts;
mod members;
mod merge;
mod problems;
mod records;
mod removal;
mod subnets;
mod subscriptions;
#[cfg(test)]
mod tests;
mod tunnels;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_protocol::HostSubnets;
use tokio::time::Instant;
use tracing::info;

use crate::clock::unix_time;
use crate::config::Config;
use crate::host::{HostId, OwnAddresses};
use crate::networks::{EndpointChanges, IngressNetworks, LocalNetworks, RemoteNetworks, Vni};
use crate::problem::{Problem, network_problem};
use crate::transport::{Datagrams, Sockets};
use crate::wireguard::{Tunnel, TunnelHost};
pub use admission::Admission;
pub use catalog::Catalog;
use gossip::schedule::{CHECK_INTERVAL, REMEMBER_INTERVAL, Schedule};
use known_hosts::KnownHosts;
pub use members::Members;
pub use records::KnownHost;
pub(crate) use records::Member;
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
    /// The address ranges (host subnets) that this host has reserved for its containers, by network.
    pub claims: BTreeMap<Vni, OwnClaim>,
    /// The other hosts that this agent knows, including unreachable hosts.
    pub hosts: Vec<KnownHost>,
    /// The catalog: the settings of all networks in the cluster, including networks that this host does not use.
    pub catalog: Catalog,
    /// The seeds (the configured hosts to contact first) that the agent has seen as members of the cluster at least
    /// once, by address.
    pub proven_seeds: BTreeSet<SocketAddr>,
}

/// This host's membership in the cluster. The caller must keep awaiting [`Cluster::changed`], because the gossip state
/// is only read and written inside that future.
pub struct Cluster {
    members: Members,
    /// The networks whose endpoints this host receives, each with its gossip instance.
    subscriptions: Subscriptions,
    claims: Claims,
    /// The endpoints of all hosts, merged into the form that is written to the kernel.
    view: View,
    schedule: Schedule,
    /// If this host is removed from the cluster while it is down, other hosts keep advertising the removal. This field
    /// has the timestamp of the removal that the agent has handled last, so that it handles each removal only once.
    handled_removal_time: Option<u64>,
}

impl Cluster {
    /// Opens the UDP port and contacts the hosts in `config.seeds`. `state` is what the previous agent process saved.
    ///
    /// # Errors
    /// If the port is in use.
    pub async fn start(config: &Config, addresses: OwnAddresses, state: PersistentState) -> anyhow::Result<Self> {
        let sockets = Sockets::open(addresses.underlay, addresses.tunnel).await?;
        info!("{} has the address {}", config.name, addresses.advertised());
        Self::start_on(sockets, addresses, config, state).await
    }

    /// Like [`Cluster::start`], but with sockets that are open already.
    pub(crate) async fn start_on(
        datagrams: impl Datagrams,
        addresses: OwnAddresses,
        config: &Config,
        state: PersistentState,
    ) -> anyhow::Result<Self> {
        let mut claims = Claims::new(state.claims);
        // Free the host subnets whose reservation expired while the agent was stopped. The closure says whether a
        // network has local containers, which would renew the reservation. No containers are known yet, so it returns
        // `false`.
        claims.renew(|_| false, unix_time());
        let known_hosts = KnownHosts::restore(&state.hosts);

        let schedule = Schedule::new();
        let mut members =
            Members::start(datagrams, addresses, config, state.id, known_hosts, schedule.wake.clone()).await?;
        members.this.claims = claims.advertised();
        members.catalog = state.catalog;
        if state.hosts.is_empty() {
            // COMPAT(0.3.0): when two hosts have different catalog entries for a network, the higher revision wins. A
            // host that knows no other host must use revision 0, or it would overwrite the networks of a cluster that
            // it joins. But 0.3.0 saved the Unix time as the revision, so reset the revision of that release's entries.
            // They are recognised by the missing field `written`.
            members.catalog.0.values_mut().filter(|entry| entry.written.is_none()).for_each(|entry| entry.revision = 0);
        }
        members.proven_seeds = state.proven_seeds;
        let subscriptions = Subscriptions::new(schedule.wake.clone());
        Ok(Self { members, subscriptions, claims, view: View::default(), schedule, handled_removal_time: None })
    }

    /// Returns what the next agent process needs for its start.
    pub(crate) fn persistent_state(&self) -> PersistentState {
        let Members { id, known, catalog, proven_seeds, .. } = &self.members;
        let claims = self.claims.networks.clone();
        let hosts = known.to_saved();
        PersistentState { id: *id, claims, hosts, catalog: catalog.clone(), proven_seeds: proven_seeds.clone() }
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

    /// Returns the changes since the last call, and resets them.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::replace(&mut self.view.changes, Changes::Endpoints(EndpointChanges::new()))
    }

    /// Reads and writes the gossip state. If the future is cancelled, the next call completes the work.
    async fn update(&mut self) {
        // `last_full_read` is the time at which the gossip states of all hosts were last read. Leave the field at
        // `None` until the end of this function: if this future is cancelled midway, the next call then reads all
        // states.
        let last_full_read = self.schedule.last_full_read.take().filter(|time| time.elapsed() < CHECK_INTERVAL);
        // Most changes concern only endpoints. Then it is enough to read the changed endpoints, rather than the states
        // of all hosts.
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
        }
        if reads_all {
            self.settle_claims();
        }

        if self.schedule.is_write_due() && !self.needs_wireguard_address() {
            self.schedule.begin_write_interval();
            // When this process first advertises its state, the other hosts discard the state that the previous agent
            // process advertised. So wait until this host's networks and the other hosts' states are known, or until
            // `JOIN_TIMEOUT` has passed.
            let is_ready = self.subscriptions.is_published && self.members.replicas.has_all_states;
            if is_ready || self.members.gossip.age() >= JOIN_TIMEOUT {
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
    /// - Stops receiving a network's endpoints if the first local container was expected, but not connected in time.
    /// - Frees this host's address ranges (host subnets) in networks that have long had no local container.
    fn remember_and_expire(&mut self) {
        self.accept_own_removal();
        let Self { members, subscriptions, claims, view, schedule, .. } = self;
        schedule.needs_write |= members.update_known_hosts();
        schedule.needs_write |= members.merge_catalogs();
        members.note_proven_seeds();
        view.is_outdated |= members.forget_previous_addresses(|host| subscriptions.has_all_endpoints_of(host));

        subscriptions.retain(members, |_, network| !network.is_receive_only);
        if claims.renew(|vni| subscriptions.local().any(|(local, _)| *local == vni), unix_time()) {
            self.advertise_claims();
        }
        self.complete_catalog();
    }

    /// Schedules sending this host's claims (its reserved address ranges) to the other hosts.
    fn advertise_claims(&mut self) {
        self.members.this.claims = self.claims.advertised();
        self.view.is_outdated = true;
        self.schedule.request_write();
    }

    /// Resolves conflicts over the address ranges (host subnets) that this host has claimed.
    ///
    /// If another host has a better claim to the same range, this host claims a replacement. A newly claimed range
    /// comes into use if no better claim has arrived after a short wait.
    fn settle_claims(&mut self) {
        for settled in self.claims.settle(&self.members.competition(), Instant::now()) {
            if let Settled::Lost { network, subnet, replacement } = settled {
                let consequence = match replacement {
                    Some(replacement) => {
                        format!("new containers on this host get addresses from {replacement} instead")
                    }
                    None => "this host has found no free host subnet to replace it".to_owned(),
                };
                info!("network {network}: another host has also claimed the host subnet {subnet}; {consequence}");
            }
            self.advertise_claims();
        }
    }

    /// Sends this host's networks, reserved address ranges and endpoints to the other hosts.
    async fn write(&mut self) {
        let networks = self.subscriptions.records(&self.claims);
        self.view.is_outdated |= self.members.this.networks != networks;
        self.members.this.networks = networks;

        self.members.write().await;
        self.claims.mark_announced(Instant::now());

        self.subscriptions.write(&mut self.members, &mut self.view).await;
        // This host advertises its endpoints in a network only after it has received the other hosts' endpoints
        // (`has_joined`). If any network is still waiting for them, schedule another write.
        self.schedule.needs_write = self.subscriptions.local().any(|(_, network)| !network.has_joined);
    }

    /// Advertises the networks and endpoints of this host.
    ///
    /// # Errors
    /// If the UDP port is closed.
    pub async fn publish(&mut self, networks: &LocalNetworks) -> anyhow::Result<()> {
        let has_same_networks = self.subscriptions.local().map(|(vni, _)| vni).eq(networks.keys());
        // Send a new container address at once. Delay other changes of containers briefly, so that one message carries
        // the names and ports that chained plugins add.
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

    /// Releases the address ranges that this host has reserved in a network, after the network was removed on this
    /// host.
    pub fn release(&mut self, vni: Vni) {
        if let Some(own) = self.claims.networks.remove(&vni) {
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
        let has_new_name = self.members.reload(config);
        if has_new_name && !self.subscriptions.networks.is_empty() {
            self.schedule.needs_write = true;
        }
    }

    /// Advertises how the other hosts reach this host through WireGuard.
    pub(crate) fn set_tunnel(&mut self, tunnel: Tunnel) {
        if self.members.this.record.tunnel.as_ref() != Some(&tunnel) {
            self.members.this.record.tunnel = Some(tunnel);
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
    /// If an endpoint of this host has the same address as a newer endpoint on another host, the newer endpoint is
    /// listed here, and [`Cluster::problems`] names both.
    pub const fn remote(&self) -> &RemoteNetworks {
        &self.view.remote
    }

    /// Returns the address ranges (host subnets) that this host has reserved for its containers, by network.
    pub const fn claims(&self) -> &BTreeMap<Vni, OwnClaim> {
        &self.claims.networks
    }

    /// Returns the address ranges (host subnets) from which this host assigns container addresses in a network.
    pub fn host_subnets(&self, vni: Vni) -> Option<HostSubnets> {
        self.claims.host_subnets(vni, &self.subscriptions.usage(vni, &self.members, &self.view), self.members.id)
    }

    /// Returns this host's networks with `ingress` (the routing mesh), each with this host's range of ingress
    /// addresses.
    ///
    /// An ingress address stands for a container on another host. This host forwards a load-balanced connection to such
    /// a container by DNAT to its ingress address.
    pub(crate) fn ingress_networks(&self) -> IngressNetworks {
        let claims = self.claims.iter().filter(|(_, claim)| claim.network.ingress);
        claims.map(|(vni, claim)| (vni, subnets::ingress::ingress_subnet(claim))).collect()
    }

    /// Returns the other hosts with WireGuard, including unreachable hosts.
    pub(crate) fn tunnel_hosts(&self) -> Vec<TunnelHost> {
        self.members.tunnel_hosts(|vni| self.subscriptions.networks.contains_key(&vni))
    }

    /// Whether this host is behind NAT and has an encrypted network. The main loop must then restart and advertise the
    /// host's WireGuard address. Until that restart, the host advertises nothing.
    ///
    /// NAT alone is not enough. Without an encrypted network, the administrator had no reason to open WireGuard's port.
    /// Besides, cloud hosts see NAT when they contact a public address, but still reach each other directly at their
    /// private addresses.
    pub fn needs_wireguard_address(&self) -> bool {
        let has_encrypted_network = self.claims.iter().any(|(_, claim)| claim.network.encrypted)
            || self.subscriptions.networks.values().any(|network| network.local.definition.encrypted);
        has_encrypted_network && self.members.has_discovered_nat()
    }

    /// Returns the VXLAN addresses (VTEPs) of the hosts whose endpoints are all in [`Cluster::remote`]. The set is
    /// empty until this host has published its networks.
    pub(crate) fn complete_hosts(&self) -> BTreeSet<IpAddr> {
        let is_merged = self.subscriptions.is_published && self.has_merged_all_networks() && !self.view.is_outdated;
        if !is_merged {
            return BTreeSet::new();
        }

        let complete = self.members.others().filter(|host| self.subscriptions.has_all_endpoints_of(host));
        // The caller deletes the stale kernel entries that point to the returned addresses. A host that has left its
        // last network advertises no VTEP, but entries may still point to its former VTEP. So also return each agent's
        // address, which usually was that VTEP.
        complete
            .flat_map(|host| host.networks.values().map(|network| network.vtep).chain([host.address.ip()]))
            .collect()
    }

    /// Whether the agent has finished waiting for other hosts after its start: either all hosts' containers are known,
    /// or the wait has timed out.
    pub(crate) fn knows_all_hosts(&self) -> bool {
        let has_joined = self.members.replicas.has_all_states && !self.subscriptions.is_joining();
        self.has_merged_all_networks() && (has_joined || !self.members.is_starting())
    }

    /// Whether [`Cluster::remote`] has an entry for each of this host's networks. A network gets its entry only after
    /// this host has advertised the network.
    fn has_merged_all_networks(&self) -> bool {
        self.subscriptions.local().all(|(vni, _)| self.view.remote.contains_key(vni))
    }

    /// Collects the problems with the cluster's hosts, seeds and networks.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.view.problems.iter().cloned());
        problems.extend(problems::host_problems(&self.members));
        problems.extend(problems::subnet_problems(&self.members));
        problems.extend(self.members.this.network_names().iter().flat_map(|name| self.members.decide(name).problems()));

        // Every host of a network with `ingress` should publish the network's ports. Report the networks that other
        // hosts use, but whose links (bridge and VXLAN device) are missing on this host.
        for (vni, claim) in self.claims.iter().filter(|(_, claim)| claim.network.ingress) {
            let lacks_links = !self.subscriptions.networks.contains_key(&vni);
            if lacks_links && self.members.others().any(|host| host.networks.contains_key(&vni)) {
                let name = &claim.network.name;
                let host = &self.members.this.record.name;
                let advice = format!("connect a container to the network, or run: cnm repair {name}");
                problems.push(network_problem(
                    vni,
                    name,
                    host,
                    "this host does not publish the network's ingress ports",
                    advice,
                ));
            }
        }
        problems
    }
}
