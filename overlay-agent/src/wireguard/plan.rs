//! Decides how this host connects with each other one: with which key, at which address, and whether through a third host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::key::{PresharedKeys, PublicKey};
use super::netlink::{Peer, PeerChange};
use super::{Tunnel, TunnelHost, tunnel_address};
use crate::cluster::HostId;

/// How long each address of a host is tried. WireGuard repeats a handshake after 5 seconds.
const ATTEMPT: Duration = Duration::from_secs(6);
/// How often each address is tried until two hosts behind NAT use a relay. Their routers let the packets of the other side pass only after
/// the first attempt of their own.
const ROUNDS: usize = 2;
/// Without a new handshake for this time, WireGuard closes a connection (`REJECT_AFTER_TIME`).
const SESSION: Duration = Duration::from_secs(180);
/// How often a packet keeps a connection open, in seconds. Routers with NAT forget silent ones after 30 seconds or more.
const KEEPALIVE: u16 = 25;

/// This host.
pub(super) struct OwnHost<'a> {
    pub(super) id: HostId,
    /// The address and the UDP port of its device.
    pub(super) endpoint: SocketAddr,
    pub(super) is_behind_nat: bool,
    pub(super) keys: &'a PresharedKeys,
}

/// What is known about the connections with other hosts.
#[derive(Default)]
pub(super) struct Planner {
    attempts: BTreeMap<HostId, Attempt>,
}

/// The attempts to connect with a host that does not answer.
struct Attempt {
    /// The addresses at which it may answer.
    endpoints: Vec<SocketAddr>,
    /// How many of them were tried.
    count: usize,
    /// When the last one was written.
    time: Option<Duration>,
}

/// The result of [`Planner::plan`].
#[derive(Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) changes: Vec<(PublicKey, PeerChange)>,
    /// The host through which this one reaches hosts without a direct connection.
    pub(super) relay: Option<HostId>,
}

impl Planner {
    /// Compares the peers of the device with the other hosts, and returns the changes. `now` is the time since any moment.
    ///
    /// `keeps_others`: peers that are not in `hosts` stay, because this process does not know all hosts yet.
    pub(super) fn plan(
        &mut self,
        own: &OwnHost<'_>,
        hosts: &[TunnelHost],
        peers: &BTreeMap<PublicKey, Peer>,
        keeps_others: bool,
        now: Duration,
    ) -> Plan {
        let mut plan = Plan::default();
        let mut wanted: BTreeMap<PublicKey, PeerChange> = BTreeMap::new();
        let mut relayed: BTreeMap<HostId, BTreeSet<Ipv6Addr>> = BTreeMap::new();
        self.attempts.retain(|id, _| hosts.iter().any(|host| host.id == *id));
        for host in hosts {
            // Without a common key, the host is removed: it does not have the new key of the cluster.
            let Some(key) = own.keys.common(&host.tunnel.keys, own.id < host.id) else { continue };
            let peer = peers.get(&host.tunnel.public_key);
            let keepalive = if host.has_traffic || host.is_behind_nat || own.is_behind_nat { KEEPALIVE } else { 0 };
            let endpoint = self.choose_endpoint(own, host, hosts, peer, keepalive > 0, now);
            let relay = self.find_relay(own, host, hosts, peer);
            plan.relay = plan.relay.or(relay);
            relayed.entry(relay.unwrap_or(host.id)).or_default().insert(tunnel_address(host.id));
            let change = PeerChange {
                remove: false,
                preshared_key: Some(key),
                endpoint,
                keepalive: Some(keepalive),
                addresses: None,
            };
            wanted.insert(host.tunnel.public_key, change);
        }
        for host in hosts {
            if let Some(change) = wanted.get_mut(&host.tunnel.public_key) {
                change.addresses = Some(relayed.remove(&host.id).unwrap_or_default());
            }
        }
        let is_unknown = |key: &PublicKey| !hosts.iter().any(|host| host.tunnel.public_key == *key);
        let stays = |key: &PublicKey| wanted.contains_key(key) || (keeps_others && is_unknown(key));
        let others = peers.keys().filter(|key| !stays(key));
        plan.changes = others.map(|key| (*key, PeerChange { remove: true, ..PeerChange::default() })).collect();
        plan.changes
            .extend(wanted.into_iter().filter_map(|(key, change)| Some((key, change.without(peers.get(&key))?))));
        plan
    }

    /// The address to write for a host: its first one if it is new or has another one now, and the next one if it does not answer.
    /// `None`: WireGuard knows where it has last heard the host.
    fn choose_endpoint(
        &mut self,
        own: &OwnHost<'_>,
        host: &TunnelHost,
        hosts: &[TunnelHost],
        peer: Option<&Peer>,
        is_needed: bool,
        now: Duration,
    ) -> Option<SocketAddr> {
        let endpoints = endpoints(own, host, hosts);
        let new = || Attempt { endpoints: endpoints.clone(), count: 0, time: None };
        let attempt = self.attempts.entry(host.id).or_insert_with(new);
        let has_changed = attempt.endpoints != endpoints;
        // A host behind NAT that has moved has told WireGuard its new address.
        if has_changed || is_connected(peer) {
            *attempt = new();
        }
        if is_connected(peer) && (host.is_behind_nat || !has_changed) {
            return None;
        }
        let is_new = peer.is_none_or(|peer| peer.endpoint.is_none());
        let is_due = attempt.time.is_none_or(|time| now.saturating_sub(time) >= ATTEMPT);
        if !(is_new || has_changed || (is_needed && is_due)) {
            return None;
        }
        let chosen = *endpoints.get(attempt.count % endpoints.len().max(1))?;
        attempt.count += 1;
        attempt.time = Some(now);
        Some(chosen)
    }

    /// The host through which this one reaches another one: both are behind NAT, and no address of the other one has answered.
    ///
    /// Both sides must choose the same host. So it is one of the seeds that say that they hear both, and of these the one with the lowest
    /// id.
    fn find_relay(
        &self,
        own: &OwnHost<'_>,
        host: &TunnelHost,
        hosts: &[TunnelHost],
        peer: Option<&Peer>,
    ) -> Option<HostId> {
        let has_tried_all = self.attempts.get(&host.id).is_some_and(|one| one.count > ROUNDS * one.endpoints.len());
        if is_connected(peer) || !has_tried_all || !own.is_behind_nat || !host.is_behind_nat {
            return None;
        }
        let hears = |relay: &&TunnelHost| [own.id, host.id].iter().all(|id| relay.tunnel.heard.contains_key(id));
        hosts.iter().filter(hears).map(|relay| relay.id).min()
    }
}

impl PeerChange {
    /// Removes what a peer has already. `None` if nothing is left.
    fn without(mut self, peer: Option<&Peer>) -> Option<Self> {
        let Some(peer) = peer else { return Some(self) };
        self.preshared_key = self.preshared_key.filter(|key| *key != peer.preshared_key);
        self.keepalive = self.keepalive.filter(|seconds| *seconds != peer.keepalive);
        self.addresses = self.addresses.filter(|addresses| *addresses != peer.addresses);
        (self != Self::default()).then_some(self)
    }
}

fn is_connected(peer: Option<&Peer>) -> bool {
    peer.is_some_and(|peer| peer.handshake.is_some_and(|age| age < SESSION))
}

/// The addresses at which a host may answer: its public one, where seeds hear it, if it is behind NAT, then its own one, for hosts in the
/// same network.
fn endpoints(own: &OwnHost<'_>, host: &TunnelHost, hosts: &[TunnelHost]) -> Vec<SocketAddr> {
    let public = host.public_address.map(|address| SocketAddr::new(address, host.tunnel.endpoint.port()));
    let mut endpoints = Vec::from_iter(public);
    if host.is_behind_nat {
        let heard = hosts.iter().filter_map(|seed| seed.tunnel.heard.get(&host.id));
        endpoints.extend(heard);
    }
    // Behind different NATs, two hosts can have the same address.
    endpoints.extend(Some(host.tunnel.endpoint).filter(|endpoint| *endpoint != own.endpoint));
    endpoints.dedup();
    endpoints
}

/// Where this host hears the hosts behind NAT, for those that cannot ask it.
pub(super) fn heard(hosts: &[TunnelHost], peers: &BTreeMap<PublicKey, Peer>) -> BTreeMap<HostId, SocketAddr> {
    let heard = |host: &TunnelHost| {
        let peer = peers.get(&host.tunnel.public_key).filter(|peer| is_connected(Some(peer)))?;
        Some((host.id, peer.endpoint?))
    };
    hosts.iter().filter(|host| host.is_behind_nat).filter_map(heard).collect()
}

/// Whether another host needs this one as relay.
pub(super) fn is_relay(own: HostId, hosts: &[TunnelHost]) -> bool {
    hosts.iter().any(|TunnelHost { tunnel: Tunnel { relay, .. }, .. }| *relay == Some(own))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
