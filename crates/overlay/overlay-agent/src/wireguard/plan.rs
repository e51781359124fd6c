//! Plans the WireGuard peer for each other host: its preshared key, its endpoint, and whether a third host must relay.
//!
//! A host can have several possible endpoints, and the planner tries them in turn until a handshake succeeds.
//!
//! The seeds help hosts behind NAT, which do not know their own public endpoints. When such a host sends packets to a
//! seed, their source shows the public endpoint. The seed advertises this *observed* endpoint to the cluster, so that
//! other hosts can try it. If two hosts behind NAT still cannot connect directly, a seed relays their packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use wireguard::{Peer, PeerChange, PublicKey};

use super::host::TunnelHost;
use super::key::{KeyOrder, PresharedKeys};
use crate::host::{HostId, wireguard_address};

/// How long to wait for a handshake at one endpoint before trying the host's next endpoint. WireGuard repeats an
/// unanswered handshake after 5 seconds, so this time includes one repetition.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
/// How many times each endpoint is tried before two hosts behind NAT use a relay. The first attempt at hole punching
/// may fail, because a NAT router passes incoming packets only after its own host has sent packets to that peer.
const ROUNDS: usize = 2;
/// Without a new handshake for this time, WireGuard closes a connection (`REJECT_AFTER_TIME`).
const SESSION_TIMEOUT: Duration = Duration::from_secs(180);
/// WireGuard's persistent keepalive, in seconds. NAT routers forget idle connections after 30 seconds or more.
const KEEPALIVE: u16 = 25;

/// What the planner needs to know about this host.
pub(super) struct OwnHost<'a> {
    pub(super) id: HostId,
    /// This host's underlay address, and the UDP port on which its WireGuard device listens.
    pub(super) endpoint: SocketAddr,
    pub(super) is_behind_nat: bool,
    pub(super) keys: &'a PresharedKeys,
}

/// What happens to WireGuard peers that belong to no known host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownPeers {
    /// The peers stay, because the agent has just started and does not know all hosts yet.
    Keep,
    Remove,
}

/// Plans the changes of the WireGuard peers, and remembers which endpoints it has tried.
#[derive(Default)]
pub(super) struct Planner {
    attempts: BTreeMap<HostId, ConnectionAttempts>,
}

/// The attempts to connect with a host that does not answer.
#[derive(Clone)]
struct ConnectionAttempts {
    /// The endpoints at which the host may answer.
    endpoints: Vec<SocketAddr>,
    /// How many attempts were made. They cycle through `endpoints`.
    count: usize,
    /// The time at which the last attempt began. `None` before the first attempt.
    time: Option<Duration>,
}

/// The result of [`Planner::plan`].
#[derive(Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) changes: Vec<(PublicKey, PeerChange)>,
    /// The host that relays this host's packets to peers without a direct connection.
    pub(super) relay: Option<HostId>,
}

impl Planner {
    /// Returns the changes that give the WireGuard device one correctly configured peer for each of the other `hosts`.
    /// `peers` are the device's current peers. `now` is a monotonic time.
    pub(super) fn plan(
        &mut self,
        this: &OwnHost<'_>,
        hosts: &[TunnelHost],
        peers: &BTreeMap<PublicKey, Peer>,
        unknown_peers: UnknownPeers,
        now: Duration,
    ) -> Plan {
        let mut plan = Plan::default();
        let mut wanted_peers: BTreeMap<PublicKey, PeerChange> = BTreeMap::new();
        // The allowed IPs of each peer, by which WireGuard chooses the peer for a packet. If a host can only be reached
        // through a relay, its address becomes an allowed IP of the relay.
        let mut allowed_ips: BTreeMap<HostId, BTreeSet<Ipv6Addr>> = BTreeMap::new();
        self.attempts.retain(|id, _| hosts.iter().any(|host| host.id == *id));

        for host in hosts {
            let order = if this.id < host.id { KeyOrder::ThisHost } else { KeyOrder::OtherHost };
            // Skip a host that shares no cluster key with this host, for example after a key rotation.
            let Some(key) = this.keys.common(&host.tunnel.keys, order) else { continue };
            let peer = peers.get(&host.tunnel.public_key);
            let keepalive = if needs_connection(this, host) { KEEPALIVE } else { 0 };
            let endpoint = self.choose_endpoint(this, host, hosts, peer, now);
            let relay = self.find_relay(this, host, hosts, peer);
            plan.relay = plan.relay.or(relay);
            allowed_ips.entry(relay.unwrap_or(host.id)).or_default().insert(wireguard_address(host.id));
            let change =
                PeerChange { preshared_key: Some(key), endpoint, keepalive: Some(keepalive), ..PeerChange::default() };
            wanted_peers.insert(host.tunnel.public_key, change);
        }

        for host in hosts {
            if let Some(change) = wanted_peers.get_mut(&host.tunnel.public_key) {
                let addresses = allowed_ips.remove(&host.id).unwrap_or_default().into_iter();
                change.addresses = Some(addresses.map(|address| IpNet::V6(address.into())).collect());
            }
        }

        let stale = peers.keys().filter(|key| {
            let is_kept =
                unknown_peers == UnknownPeers::Keep && !hosts.iter().any(|host| host.tunnel.public_key == **key);
            !wanted_peers.contains_key(key) && !is_kept
        });
        plan.changes = stale.map(|key| (*key, PeerChange { remove: true, ..PeerChange::default() })).collect();
        for (key, change) in wanted_peers {
            plan.changes.extend(without_unchanged(change, peers.get(&key)).map(|change| (key, change)));
        }
        plan
    }

    /// Chooses the endpoint to set for the WireGuard peer of `host`. Returns `None` to keep the peer's current
    /// endpoint.
    ///
    /// Tries the [`candidate_endpoints`] of `host` in turn, and moves on to the next candidate if `host` does not
    /// answer in time. Starts with the first candidate if `host` is new, or if its candidates have changed.
    fn choose_endpoint(
        &mut self,
        this: &OwnHost<'_>,
        host: &TunnelHost,
        hosts: &[TunnelHost],
        peer: Option<&Peer>,
        now: Duration,
    ) -> Option<SocketAddr> {
        let endpoints = candidate_endpoints(this, host, hosts);
        let no_attempts = ConnectionAttempts { endpoints: endpoints.clone(), count: 0, time: None };
        let attempts = self.attempts.entry(host.id).or_insert_with(|| no_attempts.clone());
        let has_changed = attempts.endpoints != endpoints;
        if has_changed || is_connected(peer) {
            *attempts = no_attempts;
        }
        // Keep the endpoint of a working connection if the candidate endpoints are unchanged. If `host` is behind NAT,
        // keep the endpoint in any case, because WireGuard learns it from the packets that `host` sends.
        if is_connected(peer) && (host.is_behind_nat || !has_changed) {
            return None;
        }

        let is_new = peer.is_none_or(|peer| peer.endpoint.is_none());
        let is_due = attempts.time.is_none_or(|time| now.saturating_sub(time) >= ATTEMPT_TIMEOUT);
        if !(is_new || has_changed || (needs_connection(this, host) && is_due)) {
            return None;
        }

        let chosen = *endpoints.get(attempts.count % endpoints.len().max(1))?;
        attempts.count += 1;
        attempts.time = Some(now);
        Some(chosen)
    }

    /// Chooses a host that relays the packets between this host and `host`. Returns `None` unless both are behind NAT
    /// and no endpoint of `host` has answered.
    ///
    /// The relay is a seed that is connected to both hosts. If several seeds qualify, the one with the lowest id is
    /// chosen, so that both hosts choose the same relay.
    fn find_relay(
        &self,
        this: &OwnHost<'_>,
        host: &TunnelHost,
        hosts: &[TunnelHost],
        peer: Option<&Peer>,
    ) -> Option<HostId> {
        let has_tried_all =
            self.attempts.get(&host.id).is_some_and(|attempts| attempts.count > ROUNDS * attempts.endpoints.len());
        if is_connected(peer) || !has_tried_all || !this.is_behind_nat || !host.is_behind_nat {
            return None;
        }
        let relays =
            hosts.iter().filter(|relay| [this.id, host.id].iter().all(|id| relay.tunnel.observed.contains_key(id)));
        relays.map(|relay| relay.id).min()
    }
}

/// Whether the WireGuard connection to `host` must stay open. The connection is needed in two cases:
///
/// - The two hosts share an encrypted network.
/// - At least one of them is behind NAT, so their agents gossip through WireGuard.
const fn needs_connection(this: &OwnHost<'_>, host: &TunnelHost) -> bool {
    host.shares_encrypted_network || host.is_behind_nat || this.is_behind_nat
}

/// Reduces `change` to the settings that differ from `peer`'s current settings. Returns `None` if nothing is left to
/// change.
fn without_unchanged(mut change: PeerChange, peer: Option<&Peer>) -> Option<PeerChange> {
    let Some(peer) = peer else { return Some(change) };
    change.preshared_key = change.preshared_key.filter(|key| *key != peer.preshared_key);
    change.keepalive = change.keepalive.filter(|seconds| *seconds != peer.keepalive);
    change.addresses = change.addresses.filter(|addresses| *addresses != peer.addresses);
    (change != PeerChange::default()).then_some(change)
}

/// Whether the peer's last handshake is recent enough for its WireGuard session to be valid.
fn is_connected(peer: Option<&Peer>) -> bool {
    peer.is_some_and(|peer| peer.handshake.is_some_and(|age| age < SESSION_TIMEOUT))
}

/// Returns the endpoints at which `host` may be reachable, in the order in which to try them:
///
/// 1. If `host` is a seed behind NAT: the public address under which the setting `seeds` lists it.
/// 2. If `host` is behind NAT: the public endpoints from which the seeds receive its packets.
/// 3. The endpoint that `host` itself advertises. If `host` is behind NAT, this endpoint works only within its LAN.
fn candidate_endpoints(this: &OwnHost<'_>, host: &TunnelHost, hosts: &[TunnelHost]) -> Vec<SocketAddr> {
    let public = host.public_address.map(|address| SocketAddr::new(address, host.tunnel.endpoint.port()));
    let mut endpoints = Vec::from_iter(public);
    if host.is_behind_nat {
        let observed = hosts.iter().filter_map(|seed| seed.tunnel.observed.get(&host.id));
        endpoints.extend(observed);
    }
    // Two hosts in different private networks can advertise the same endpoint, such as 192.168.1.2 with the same port.
    // Skip the endpoint in that case, or this host would send the packets to itself.
    if host.tunnel.endpoint != this.endpoint {
        endpoints.push(host.tunnel.endpoint);
    }
    endpoints.dedup();
    endpoints
}

/// Returns the public endpoint of each host that is behind NAT and has a WireGuard connection to this host. That
/// endpoint is the source address and port of the host's packets, as they arrive here.
pub(super) fn observed(hosts: &[TunnelHost], peers: &BTreeMap<PublicKey, Peer>) -> BTreeMap<HostId, SocketAddr> {
    let endpoints = hosts.iter().filter(|host| host.is_behind_nat).filter_map(|host| {
        let peer = peers.get(&host.tunnel.public_key).filter(|peer| is_connected(Some(peer)))?;
        Some((host.id, peer.endpoint?))
    });
    endpoints.collect()
}

/// Whether another host needs this host as a relay.
pub(super) fn is_relay(own_id: HostId, hosts: &[TunnelHost]) -> bool {
    hosts.iter().any(|host| host.tunnel.relay == Some(own_id))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
