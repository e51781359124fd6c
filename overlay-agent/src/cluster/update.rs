//! Reads from chitchat what the other hosts have written, and writes what this host has published.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::Ipv4Net;
use model::Mac;
use rand::seq::IndexedRandom;
use serde::Serialize;
use tokio::time::Instant;

use super::memory::{HostId, KnownHost};
use super::merge::{merge, merge_changes, number_endpoints, replace_addresses};
use super::records::{Endpoints, Member, NetworkRecord, changed_endpoints};
use super::replicas::{ABSENT, CLAIM, HOST};
use super::{CHECK_INTERVAL, Changes, Cluster, JOIN_TIMEOUT, MemberNetwork, WRITE_INTERVAL};
use crate::networks::{RemoteEndpoint, Vni};

/// How many hosts are asked at once for missing endpoints. Each answers with the endpoints of all hosts.
const MAX_ASKED: usize = 3;
/// How often a host notes which others are alive.
const REMEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a host that joins a network has to send its endpoints, before the other hosts ask for them.
const WRITE_TIMEOUT: Duration = Duration::from_millis(400);

impl Cluster {
    /// Reads and writes the states in chitchat. Returns whether anything has changed for the caller. If it is cancelled, the
    /// next call completes it.
    pub(super) async fn update(&mut self) -> bool {
        let is_joining = self.networks.values().any(|network| !network.joined);
        // If this call is cancelled, it stays `None`, and the next call compares all hosts at once.
        let last = self.compared.take();
        let is_due = last.is_none_or(|last| last.elapsed() >= CHECK_INTERVAL);
        // Most changes are endpoints, which need no look at all hosts.
        let compares_hosts = is_joining || is_due || !self.hosts.take_changed_hosts().is_empty() || self.outdated;
        let compared = last.filter(|_| !compares_hosts).unwrap_or_else(Instant::now);
        if compares_hosts {
            self.copy_states().await;
        } else {
            self.copy_endpoints(false).await;
        }
        self.remember_hosts();
        let claimed = compares_hosts && self.settle_claims();
        if self.unwritten && self.next_write <= Instant::now() && !self.needs_tunnel_address() {
            self.next_write = Instant::now() + WRITE_INTERVAL;
            let is_ready = self.published && self.replicas.has_all_states;
            if is_ready || self.hosts.age() >= JOIN_TIMEOUT {
                self.write().await;
            }
        }
        if (compares_hosts && self.update_alive()) || self.outdated || claimed {
            self.changes = Changes::All;
        }
        if std::mem::take(&mut self.outdated) {
            self.merge();
        }
        self.compared = Some(compared);
        self.changes != Changes::Endpoints(BTreeMap::new())
    }

    async fn copy_states(&mut self) {
        let replicas = &mut self.replicas;
        let generation = self.hosts.generation();
        if self.hosts.read(|states| replicas.copy_hosts(states, generation)).await {
            self.outdated = true;
            self.remembered = None;
        }
        let earlier = replicas.get(self.this.address).map_or(0, |host| host.record.epoch);
        if earlier >= self.this.record.epoch {
            self.this.record.epoch = earlier + 1;
            self.unwritten = true;
        }
        self.copy_endpoints(true).await;
    }

    /// Copies the endpoints of all hosts, or only of those that have told about a change, and adds them to `remote`.
    async fn copy_endpoints(&mut self, of_all_hosts: bool) {
        for (&vni, network) in &mut self.networks {
            let hosts = network.instance.take_changed_hosts();
            if hosts.is_empty() && !of_all_hosts {
                continue;
            }
            let (replicas, only) = (&mut self.replicas, Some(&hosts).filter(|_| !of_all_hosts));
            let progress = network.instance.read(|states| replicas.copy_endpoints(vni, states, only)).await;
            for (address, endpoints) in progress.changed {
                let local = &network.local.endpoints;
                let changed = match (replicas.get(address), self.remote.get_mut(&vni), self.addresses.get_mut(&vni)) {
                    (Some(host), Some(remote), Some(Some(addresses))) if address != self.this.address => {
                        merge_changes(vni, host, &endpoints, local, remote, addresses)
                    }
                    _ => None,
                };
                match changed {
                    Some(changed) => self.changes.add(vni, changed),
                    None => self.outdated = true,
                }
            }
            if !of_all_hosts {
                continue;
            }
            if progress.missing.is_empty() {
                network.complete = Instant::now();
            }
            if !network.joined || network.complete.elapsed() >= WRITE_TIMEOUT {
                let asked = progress.missing.sample(&mut rand::rng(), MAX_ASKED);
                asked.for_each(|address| network.instance.gossip(*address));
            }
            network.joined |= progress.missing.is_empty() || network.instance.age() >= JOIN_TIMEOUT;
        }
    }

    /// Remembers the hosts that are alive. The first of them tells hosts that join later about those that are silent, because chitchat
    /// forgets them.
    fn remember_hosts(&mut self) {
        if self.remembered.is_some_and(|last| last.elapsed() < REMEMBER_INTERVAL) {
            return;
        }
        self.remembered = Some(Instant::now());
        let Self { replicas, memory, this, networks, port, .. } = self;
        let others = replicas.hosts().filter(|host| host.address != this.address && replicas.is_alive(host.address));
        let own_id = Some(memory.id);
        let others = others.filter(|host| host.record.id != own_id || replicas.is_lasting(host.address));
        for host in others.clone() {
            memory.add_live(host);
        }
        // An earlier installation on this host does not return.
        let is_replaced =
            |host: &&KnownHost| host.address == this.address && (host.id.is_none() || host.name == this.record.name);
        for host in others.clone().flat_map(|host| &host.absent).filter(|host| !is_replaced(host)) {
            memory.add_absent(host);
        }
        memory.remove_earlier_addresses(&others.clone().map(|host| (host.address, host.record.id)).collect());
        let alive: BTreeSet<SocketAddr> = others.clone().map(|host| host.address).collect();
        // In a large cluster, two hosts may hear of each other only through others for minutes.
        let unheard: Vec<SocketAddr> = alive.difference(&port.statistics().authenticated).copied().collect();
        unheard.into_iter().for_each(|address| port.greet(address));
        // A host whose address has changed may still answer pings at the earlier one. It is replaced when all its endpoints have arrived, so
        // that its containers stay connected.
        let is_complete = |host: &&Member| {
            host.networks.keys().all(|vni| !networks.contains_key(vni) || host.endpoints.contains_key(vni))
        };
        let complete = others.clone().filter(is_complete);
        let ids: BTreeSet<HostId> = complete.filter_map(|host| host.record.id).chain([memory.id]).collect();
        let is_earlier = |host: &&Member| {
            let is_silent = host.address != this.address && !replicas.is_alive(host.address);
            is_silent && host.record.id.is_some_and(|id| ids.contains(&id))
        };
        let earlier: Vec<SocketAddr> = replicas.hosts().filter(is_earlier).map(|host| host.address).collect();
        let is_first = others.filter_map(|host| host.record.id).all(|id| id > memory.id);
        self.outdated |= !earlier.is_empty();
        earlier.into_iter().for_each(|address| replicas.forget(address));
        let absent = if is_first { memory.absent_hosts() } else { vec![] };
        if absent != this.absent {
            this.absent = absent;
            self.unwritten = true;
        }
        self.update_memory();
    }

    /// Updates which hosts are alive, and exchanges endpoints with those that were silent before. Returns whether any has
    /// changed.
    fn update_alive(&mut self) -> bool {
        let alive: BTreeSet<SocketAddr> =
            self.others().map(|host| host.address).filter(|address| self.replicas.is_alive(*address)).collect();
        for address in alive.difference(&self.alive) {
            let vnis = self.replicas.get(*address).into_iter().flat_map(|host| host.networks.keys());
            for network in vnis.filter_map(|vni| self.networks.get(vni)) {
                network.instance.gossip(*address);
            }
        }
        let changed = self.alive != alive;
        self.alive = alive;
        changed
    }

    /// Writes this host's networks, and the endpoints of those that it has joined, and sends them to the other hosts at once.
    async fn write(&mut self) {
        let networks =
            self.member_networks().map(|(vni, network)| (*vni, network.record(self.ingress_subnet(*vni)))).collect();
        let claims = self.memory.claims.iter().map(|(vni, own)| (*vni, own.claim.clone())).collect();
        if self.this.networks != networks || self.this.claims != claims {
            (self.this.networks, self.this.claims) = (networks, claims);
            self.outdated = true;
        }
        let mut entries = encode(&self.this.networks);
        entries.extend(encode(&BTreeMap::from([(HOST, &self.this.record)])));
        let claims = self.this.claims.iter().map(|(vni, claim)| (format!("{CLAIM}{vni}"), claim));
        entries.extend(encode(&claims.collect()));
        let absent = self
            .this
            .absent
            .iter()
            .map(|host| (format!("{ABSENT}{} {}", host.address, host.id.unwrap_or_default()), host));
        entries.extend(encode(&absent.collect()));
        let written = self.hosts.write(&entries).await;
        let hosts: Vec<SocketAddr> = self.others().map(|host| host.address).collect();
        self.hosts.push(&written, &hosts);

        self.note_written_claims();

        self.this.endpoints.retain(|vni, _| self.networks.contains_key(vni));
        for (vni, network) in self.networks.iter().filter(|(_, network)| network.joined && !network.is_visitor) {
            let processes = [Some(&self.this), self.replicas.get(self.this.address)];
            let known: Vec<&Endpoints> =
                processes.into_iter().flatten().filter_map(|host| host.endpoints.get(vni)).collect();
            let others: Vec<&Endpoints> = self.others().filter_map(|host| host.endpoints.get(vni)).collect();
            let endpoints = number_endpoints(&network.local.endpoints, &known, &others);
            let written = network.instance.write(&encode(&endpoints)).await;
            let members = self.others().filter(|host| host.networks.contains_key(vni));
            network.instance.push(&written, &members.map(|host| host.address).collect::<Vec<_>>());
            let changed = changed_endpoints(self.this.endpoints.get(vni).unwrap_or(&Endpoints::new()), &endpoints);
            let is_unique = match (self.remote.get(vni), self.addresses.get_mut(vni)) {
                (Some(remote), Some(Some(addresses))) => {
                    let is_new = |mac| !remote.endpoints.contains_key(mac);
                    changed.keys().all(is_new) && replace_addresses(&changed, &endpoints, addresses)
                }
                _ => false,
            };
            self.outdated |= !is_unique;
            self.this.endpoints.insert(*vni, endpoints);
        }
        let is_joining = self.member_networks().any(|(_, network)| !network.joined);
        self.unwritten = is_joining;
    }

    /// The networks in which this host has containers.
    pub(super) fn member_networks(&self) -> impl Iterator<Item = (&Vni, &MemberNetwork)> {
        self.networks.iter().filter(|(_, network)| !network.is_visitor)
    }

    /// Updates `remote` and `problems`.
    fn merge(&mut self) {
        let others: Vec<&Member> = self.others().collect();
        let mut problems = BTreeSet::new();
        let mut remote = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for &vni in self.this.networks.keys() {
            let merged = merge(vni, &self.this, &others);
            remote.insert(vni, merged.remote);
            addresses.insert(vni, merged.addresses);
            problems.extend(merged.problems);
        }
        (self.remote, self.addresses, self.problems) = (remote, addresses, problems);
    }

    /// All other hosts that are not forgotten.
    pub(super) fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        let own: SocketAddr = self.this.address;
        self.replicas.hosts().filter(move |host| host.address != own)
    }
}

impl MemberNetwork {
    fn record(&self, ingress: Option<Ipv4Net>) -> NetworkRecord {
        NetworkRecord {
            definition: self.local.definition.clone(),
            vtep: self.local.vtep,
            gateways: self.local.gateways().collect(),
            generation: self.instance.generation(),
            ingress,
        }
    }
}

fn encode<K: ToString, V: Serialize>(records: &BTreeMap<K, V>) -> BTreeMap<String, String> {
    let encode = |value| serde_json::to_string(value).expect("the keys of all maps are strings");
    records.iter().map(|(key, value)| (key.to_string(), encode(value))).collect()
}

impl Changes {
    /// Adds changed endpoints, with their earlier values.
    fn add(&mut self, vni: Vni, changed: BTreeMap<Mac, Option<RemoteEndpoint>>) {
        if let Self::Endpoints(endpoints) = self {
            for (mac, earlier) in changed {
                endpoints.entry((vni, mac)).or_insert(earlier);
            }
        }
    }
}
