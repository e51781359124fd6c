//! What an agent remembers when it is restarted: its id, its claims, and the hosts that it has heard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::records::{Claim, Member};
use crate::networks::Vni;

/// A random number that a host chooses once.
pub type HostId = u64;

/// How long a part of a subnet belongs to a host that is silent, or has not used the network.
const CLAIM_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// How long a host must be silent until other hosts tell about it, in seconds. chitchat itself does that for a while.
const ABSENT_AFTER: u64 = 5;
/// How long a host that is down is listed, in seconds.
pub(super) const LISTED: u64 = 24 * 3600;

/// What an agent remembers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Memory {
    /// This host.
    pub id: HostId,
    /// What this host has claimed.
    pub claims: BTreeMap<Vni, OwnClaim>,
    /// The other hosts that were heard in the last 30 days, by [`KnownHost::key`].
    pub hosts: BTreeMap<(SocketAddr, Option<HostId>), KnownHost>,
}

/// A claim of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnClaim {
    /// What the other hosts know.
    pub(super) claim: Claim,
    /// When this host last had a container in the network (Unix time), in steps of an hour.
    pub(super) used: u64,
}

/// Another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHost {
    /// `None`: its agent has an older version, which claims nothing.
    pub id: Option<HostId>,
    /// The host's name.
    pub name: String,
    /// Where its agent receives datagrams.
    pub address: SocketAddr,
    /// The version of its agent.
    #[serde(default)]
    pub version: Option<String>,
    /// When any host has heard its agent (Unix time).
    pub heard: u64,
    /// Its tunnel address in each network.
    pub tunnels: BTreeMap<Vni, IpAddr>,
    /// What it has claimed.
    pub(super) claims: BTreeMap<Vni, Claim>,
}

impl OwnClaim {
    /// Until when the parts belong to this host if its agent does not run (Unix time).
    #[must_use]
    pub fn expires(&self) -> u64 {
        self.used + CLAIM_LIFETIME.as_secs()
    }
}

impl KnownHost {
    /// What tells it from other hosts. A DHCP server may give the address of a host that is down to another one.
    #[must_use]
    pub const fn key(&self) -> (SocketAddr, Option<HostId>) {
        (self.address, self.id)
    }

    /// Whether this host is `earlier` after an upgrade or a new installation, or both are the same.
    fn replaces(&self, earlier: &Self) -> bool {
        self.address == earlier.address && (earlier.id.is_none() || self.name == earlier.name)
    }

    /// For a file that is not written each second: of a host that is alive, only the hour in which it was heard.
    #[must_use]
    pub fn with_rounded_time(&self) -> Self {
        let is_alive = self.heard + ABSENT_AFTER > unix_time();
        Self { heard: if is_alive { self.heard - self.heard % 3600 } else { self.heard }, ..self.clone() }
    }
}

impl Memory {
    /// The memory of a host whose agent was never started.
    #[must_use]
    pub fn new() -> Self {
        Self { id: rand::random(), claims: BTreeMap::new(), hosts: BTreeMap::new() }
    }

    /// Forgets what is too old: this host's claims, and other hosts.
    pub fn remove_expired(&mut self) {
        let oldest = unix_time().saturating_sub(CLAIM_LIFETIME.as_secs());
        self.claims.retain(|_, own| own.used > oldest);
        self.hosts.retain(|_, host| host.heard > oldest);
    }

    /// Remembers a host that is alive.
    pub(super) fn add_live(&mut self, host: &Member) {
        let Member { address, record, networks, claims, .. } = host;
        let known = KnownHost {
            id: record.id,
            name: record.name.clone(),
            version: record.version.clone(),
            address: *address,
            heard: unix_time(),
            tunnels: networks.iter().map(|(vni, network)| (*vni, network.vtep)).collect(),
            claims: claims.clone(),
        };
        if !self.hosts.contains_key(&known.key()) {
            self.hosts.retain(|_, earlier| !known.replaces(earlier));
        }
        self.hosts.insert(known.key(), known);
    }

    /// Remembers what another host knows about a host that this one has not heard.
    pub(super) fn add_absent(&mut self, host: &KnownHost) {
        let is_same = |known: &&KnownHost| known.replaces(host) || (known.id.is_some() && known.id == host.id);
        let is_known = self.hosts.values().filter(is_same).any(|known| known.heard >= host.heard);
        if !is_known && host.id != Some(self.id) {
            self.hosts.insert(host.key(), host.clone());
        }
    }

    /// The silent hosts about which hosts that join later must know: those with parts of subnets, and those that are down since the
    /// last day.
    pub(super) fn absent_hosts(&self) -> Vec<KnownHost> {
        let now = unix_time();
        let is_absent = |host: &&KnownHost| {
            let silence = now.saturating_sub(host.heard);
            let has_part = !host.claims.is_empty() || !host.tunnels.is_empty();
            silence >= ABSENT_AFTER && (has_part || silence < LISTED)
        };
        self.hosts.values().filter(is_absent).cloned().collect()
    }

    /// Forgets the earlier addresses of hosts whose address has changed. `alive` are the keys of the hosts that are heard.
    pub(super) fn remove_earlier_addresses(&mut self, alive: &BTreeSet<(SocketAddr, Option<HostId>)>) {
        let ids: BTreeSet<HostId> = alive.iter().filter_map(|(_, id)| *id).chain([self.id]).collect();
        self.hosts.retain(|key, host| alive.contains(key) || host.id.is_none_or(|id| !ids.contains(&id)));
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

/// Seconds since 1970. In tests, tokio's clock is ahead of the real one.
pub(super) fn unix_time() -> u64 {
    let ahead = Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
    (SystemTime::now() + ahead).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}
