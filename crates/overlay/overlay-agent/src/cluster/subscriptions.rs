//! Exchanges the endpoints of each overlay network with the network's other hosts.
//!
//! A subscription normally goes through these steps:
//!
//! 1. The plugin asks the agent to admit the ADD of the network's first container on this host. The agent subscribes,
//!    so that the ADD can avoid the addresses that other hosts use.
//! 2. The other hosts' endpoints arrive, or [`JOIN_TIMEOUT`] passes. This host has then *joined* the network, which
//!    means that it may advertise its own endpoints.
//! 3. The ADD creates the network and the container's link. The agent finds them in the kernel, and passes them to
//!    [`Subscriptions::publish`], which only stores them.
//! 4. [`Subscriptions::write`] advertises the stored endpoints.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::announcements::{Endpoints, Member, NetworkAnnouncement};
use super::gossip::endpoint_entries::encode_endpoints;
use super::gossip::instance::Instance;
use super::members::Members;
use super::merge::number_endpoints;
use super::subnets::claims::Claims;
use super::subnets::ingress::ingress_subnet;
use super::subnets::usage::{ClusterAddresses, Usage};
use super::view::View;
use crate::networks::{LocalNetwork, LocalNetworks, Vni};

/// The longest time that this host waits to receive a network's endpoints before it advertises its own.
///
/// The host waits because it must give each local endpoint a sequence number ([`number_endpoints`]). If a container has
/// moved to this host, the host must first learn the container's old number, and then choose a higher one.
///
/// A restarted agent also waits to get its own earlier endpoints back from the other hosts, so that its containers keep
/// their numbers.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long this host waits for the endpoints of a host that is new in a network, before it requests them. The new host
/// normally sends them unasked.
const WRITE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long this host stays subscribed to a network while it waits for its first container.
const FIRST_CONTAINER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the agent waits for a new container's link and address to appear, after it has allowed the container's ADD
/// to proceed. After that time, the agent assumes that the ADD has failed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How many hosts are asked at once for missing endpoints. Each answers with the endpoints of all hosts.
const MAX_ASKED_HOSTS: usize = 3;

/// Whose endpoints [`Subscriptions::read`] copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadScope {
    AllHosts,
    /// Only the hosts that have advertised a change since the last read.
    ChangedHosts,
}

/// The overlay networks whose endpoints this host exchanges with other hosts.
pub(super) struct Subscriptions {
    pub(super) networks: BTreeMap<Vni, Subscription>,
    /// Whether the agent has read this host's networks from the kernel, and passed them to [`Subscriptions::publish`].
    pub(super) is_published: bool,
    /// Notified when another host has changed its endpoints.
    wake: Arc<Notify>,
}

/// A network whose endpoints this host receives.
pub(super) struct Subscription {
    pub(super) gossip: Instance,
    /// The network's settings and endpoints on this host.
    pub(super) local: LocalNetwork,
    /// True until the network is created on this host. Until then, this host has no endpoints to advertise.
    pub(super) is_receive_only: bool,
    /// Whether this host may advertise its own endpoints. Becomes true when the other hosts' endpoints have arrived, or
    /// after [`JOIN_TIMEOUT`].
    pub(super) has_joined: bool,
    /// When this host last found that it had received the endpoints of every reachable host in the network.
    last_complete: Instant,
    /// The start times of the ADDs in progress, the earliest first. An ADD is in progress from the agent's approval
    /// until its container appears in `local`, at most for [`CONNECT_TIMEOUT`].
    admitted: VecDeque<Instant>,
}

impl Subscriptions {
    pub(super) const fn new(wake: Arc<Notify>) -> Self {
        Self { networks: BTreeMap::new(), is_published: false, wake }
    }

    /// Returns the networks that exist on this host.
    pub(super) fn local(&self) -> impl Iterator<Item = (&Vni, &Subscription)> {
        self.networks.iter().filter(|(_, network)| !network.is_receive_only)
    }

    /// Returns a network, if it exists on this host.
    pub(super) fn find_local(&self, vni: Vni) -> Option<&LocalNetwork> {
        self.networks.get(&vni).filter(|network| !network.is_receive_only).map(|network| &network.local)
    }

    /// Whether this host is still waiting for the other hosts' endpoints in any network.
    pub(super) fn is_joining(&self) -> bool {
        self.networks.values().any(|network| !network.has_joined)
    }

    /// Whether this host has received the endpoints of `host` for every network that both hosts take part in.
    pub(super) fn has_all_endpoints_of(&self, host: &Member) -> bool {
        host.networks.keys().all(|vni| !self.networks.contains_key(vni) || host.endpoints.contains_key(vni))
    }

    /// Begins to receive the endpoints of a network.
    pub(super) async fn subscribe(&mut self, vni: Vni, local: LocalNetwork, members: &Members) -> anyhow::Result<()> {
        let gossip = Instance::start(&members.socket, vni, members.this.address, self.wake.clone()).await?;
        let last_complete = Instant::now();
        let admitted = VecDeque::new();
        let network = Subscription { gossip, local, is_receive_only: true, has_joined: false, last_complete, admitted };
        self.networks.insert(vni, network);
        Ok(())
    }

    /// Unsubscribes from each network for which `keeps` returns `false`. A network that still waits for its first
    /// container on this host is kept for up to [`FIRST_CONTAINER_TIMEOUT`].
    pub(super) fn retain(&mut self, members: &mut Members, keeps: impl Fn(Vni, &Subscription) -> bool) {
        self.networks.retain(|vni, network| {
            let stays =
                keeps(*vni, network) || (network.is_receive_only && network.gossip.age() < FIRST_CONTAINER_TIMEOUT);
            if !stays {
                members.replicas.remove_endpoints(*vni);
            }
            stays
        });
    }

    /// Stores `networks`, this host's current networks and endpoints. Subscribes to new networks, and unsubscribes from
    /// removed ones.
    ///
    /// Returns whether an endpoint has gained an IP address.
    pub(super) async fn publish(&mut self, networks: &LocalNetworks, members: &mut Members) -> anyhow::Result<bool> {
        self.retain(members, |vni, _| networks.contains_key(&vni));

        let mut has_new_addresses = false;
        for (&vni, local) in networks {
            if !self.networks.contains_key(&vni) {
                self.subscribe(vni, local.clone(), members).await?;
            }
            let Some(network) = self.networks.get_mut(&vni) else { continue };

            // Each container that has just got its first address completes one of the ADDs in progress.
            let connected = local.endpoints.iter().filter(|(mac, endpoint)| {
                let had_addresses = network.local.endpoints.get(mac).is_some_and(|old| !old.addresses.is_empty());
                !(had_addresses || endpoint.addresses.is_empty() || endpoint.is_gateway())
            });
            let connected = connected.count().min(network.admitted.len());
            network.admitted.drain(..connected);

            has_new_addresses |= local.endpoints.iter().any(|(mac, endpoint)| {
                endpoint.addresses.len() > network.local.endpoints.get(mac).map_or(0, |old| old.addresses.len())
            });
            network.local.clone_from(local);
            network.is_receive_only = false;
        }
        self.is_published = true;
        Ok(has_new_addresses)
    }

    /// Notes that the agent has allowed an ADD in the network `vni` to proceed, so that [`Subscriptions::usage`] counts
    /// one more address as used.
    pub(super) fn note_admission(&mut self, vni: Vni) {
        if let Some(network) = self.networks.get_mut(&vni) {
            network.admitted.retain(|time| time.elapsed() < CONNECT_TIMEOUT);
            network.admitted.push_back(Instant::now());
        }
    }

    /// Returns the addresses of a network that are in use.
    pub(super) fn usage<'a>(&'a self, vni: Vni, members: &'a Members, view: &'a View) -> Usage<'a> {
        let network = self.networks.get(&vni);
        let admitted = network.into_iter().flat_map(|network| &network.admitted);
        Usage {
            local: network.map(|network| &network.local),
            admitted: admitted.filter(|time| time.elapsed() < CONNECT_TIMEOUT).count(),
            cluster: match view.addresses.get(&vni) {
                Some(addresses) => ClusterAddresses::Index { addresses, advertised: members.this.endpoints.get(&vni) },
                None => ClusterAddresses::Hosts(members.others().filter_map(|host| host.endpoints.get(&vni)).collect()),
            },
        }
    }

    /// Copies the endpoints of the hosts in `scope` from the gossip state, and applies their changes to `view`.
    pub(super) async fn read(&mut self, scope: ReadScope, members: &mut Members, view: &mut View) {
        for (&vni, network) in &mut self.networks {
            let changed_hosts = network.gossip.take_changed_hosts();
            if changed_hosts.is_empty() && scope == ReadScope::ChangedHosts {
                continue;
            }

            let only = match scope {
                ReadScope::AllHosts => None,
                ReadScope::ChangedHosts => Some(&changed_hosts),
            };
            let copied = network.gossip.read(|states| members.replicas.copy_endpoints(vni, states, only)).await;
            for (address, changed) in &copied.changed {
                match members.replicas.get(*address) {
                    Some(host) if *address != members.this.address => {
                        view.apply_remote(vni, host, changed, &network.local)
                    }
                    // These are this host's own endpoints, which the agent advertised before its restart.
                    // `apply_remote` can merge only other hosts' endpoints into `view`, so have `view` rebuilt from
                    // scratch.
                    _ => view.is_outdated = true,
                }
            }

            if scope == ReadScope::AllHosts {
                network.ask_for_endpoints(&copied.missing, members);
            }
        }
    }

    /// Exchanges endpoints with `host` at once, without waiting for the next gossip interval.
    pub(super) fn gossip_with(&self, host: &Member) {
        for network in host.networks.keys().filter_map(|vni| self.networks.get(vni)) {
            network.gossip.gossip(host.address);
        }
    }

    /// Returns what this host advertises to the cluster about each of its networks, such as its VTEP and gateway
    /// addresses.
    pub(super) fn announcements(&self, claims: &Claims) -> BTreeMap<Vni, NetworkAnnouncement> {
        let announcements = self.local().map(|(vni, Subscription { local, gossip, .. })| {
            let announcement = NetworkAnnouncement {
                definition: local.definition.clone(),
                internal: Some(local.is_internal),
                vtep: local.vtep,
                gateways: local.gateways().collect(),
                generation: gossip.generation(),
                ingress: claims.get(*vni).and_then(ingress_subnet),
            };
            (*vni, announcement)
        });
        announcements.collect()
    }

    /// Advertises this host's endpoints: writes them to each network's gossip instance, and sends the changes to the
    /// network's other hosts. Skips a network while this host is still waiting for the other hosts' endpoints.
    pub(super) async fn write(&self, members: &mut Members, view: &mut View) {
        members.this.endpoints.retain(|vni, _| self.networks.contains_key(vni));

        for (vni, network) in self.local().filter(|(_, network)| network.has_joined) {
            let processes = [&members.this].into_iter().chain(members.replicas.get(members.this.address));
            let previous: Vec<&Endpoints> = processes.filter_map(|host| host.endpoints.get(vni)).collect();
            let remote: Vec<&Endpoints> = members.others().filter_map(|host| host.endpoints.get(vni)).collect();
            let endpoints = number_endpoints(&network.local, &previous, &remote);

            let written = network.gossip.write(&encode_endpoints(&endpoints)).await;
            let receivers = members.others().filter(|host| host.networks.contains_key(vni));
            network.gossip.push(&written, receivers.map(|host| host.address));

            let advertised = members.this.endpoints.entry(*vni).or_default();
            view.apply_local(*vni, advertised, &endpoints);
            *advertised = endpoints;
        }
    }
}

impl Subscription {
    /// Asks other hosts for the network's endpoints, and decides whether this host may advertise its own
    /// (`has_joined`).
    ///
    /// `missing` lists the hosts whose endpoints have not arrived yet. A few of them are asked.
    fn ask_for_endpoints(&mut self, missing: &[SocketAddr], members: &Members) {
        let knows_hosts = members.replicas.has_all_states || members.gossip.age() >= JOIN_TIMEOUT;
        if missing.is_empty() {
            self.last_complete = Instant::now();
        }
        // If this host is new in the network, request the missing endpoints at once. Otherwise, endpoints are usually
        // missing because another host is new. That host sends them by itself, so wait for `WRITE_TIMEOUT` first.
        if !self.has_joined || self.last_complete.elapsed() >= WRITE_TIMEOUT {
            missing.sample(&mut rand::rng(), MAX_ASKED_HOSTS).for_each(|address| self.gossip.gossip(*address));
        }
        // An empty `missing` does not prove that all endpoints have arrived: a newly started agent may not know any
        // other host yet. So also wait for `knows_hosts`.
        //
        // Skip that wait if the network has no local container yet (`is_receive_only`), because it would delay the
        // first container's ADD.
        let has_all = missing.is_empty() && (knows_hosts || self.is_receive_only);
        self.has_joined |= has_all || self.gossip.age() >= JOIN_TIMEOUT;
    }
}
