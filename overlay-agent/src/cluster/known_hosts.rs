//! The other hosts that have sent a heartbeat in the last 30 days. Gossip forgets a host soon, but its claims stay
//! valid.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::records::{CLAIM_LIFETIME, KnownHost, Member};
use crate::clock::unix_time;
use crate::host::HostId;
use crate::upgrade;

/// After how many seconds without a heartbeat a host is advertised as absent. chitchat itself lists it for a while.
const ABSENT_AFTER: u64 = 5;
/// How long a host that is down is listed, in seconds.
pub(super) const LISTED: u64 = 24 * 3600;

/// The hosts by address and id. A DHCP server may give the address of a host that is down to another one.
#[derive(Debug, Default)]
pub(super) struct KnownHosts(pub(super) BTreeMap<(SocketAddr, Option<HostId>), KnownHost>);

impl KnownHosts {
    pub(super) fn insert(&mut self, host: KnownHost) {
        self.0.insert((host.address, host.id), host);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KnownHost> {
        self.0.values()
    }

    /// The hosts for a file that is not written each second: of a live host, only the hour of its last heartbeat.
    pub(super) fn to_saved(&self) -> Vec<KnownHost> {
        let mut hosts: Vec<KnownHost> = self.iter().cloned().collect();
        for host in hosts.iter_mut().filter(|host| host.last_heartbeat + ABSENT_AFTER > unix_time()) {
            host.last_heartbeat -= host.last_heartbeat % 3600;
        }
        hosts
    }

    /// Forgets the hosts whose claims have expired.
    pub(super) fn expire(&mut self) {
        let now = unix_time();
        self.0.retain(|_, host| now.saturating_sub(host.last_heartbeat) < CLAIM_LIFETIME);
    }

    /// Remembers a host that is alive.
    pub(super) fn add_live(&mut self, member: &Member) {
        let Member { address, record, claims, .. } = member;
        if !self.0.contains_key(&(*address, record.id)) {
            self.0.retain(|_, host| !host.is_replaced_by(*address, &record.name));
        }

        self.insert(KnownHost {
            id: record.id,
            name: record.name.clone(),
            version: record.version.clone(),
            address: *address,
            last_heartbeat: unix_time(),
            vteps: member.vteps(),
            claims: claims.clone(),
        });
    }

    /// Remembers a host that another one advertises as absent, unless a later heartbeat of it is known.
    pub(super) fn add_absent(&mut self, absent: &KnownHost) {
        let is_outdated = self.iter().any(|host| {
            let is_same =
                absent.is_replaced_by(host.address, &host.name) || (host.id.is_some() && host.id == absent.id);
            is_same && host.last_heartbeat >= absent.last_heartbeat
        });
        if !is_outdated {
            self.insert(absent.clone());
        }
    }

    /// The unreachable hosts about which hosts that join later must know: those with host subnets, and those that are
    /// down since the last day.
    pub(super) fn absent(&self) -> Vec<KnownHost> {
        let now = unix_time();
        let absent = self.iter().filter(|host| {
            let heartbeat_age = now.saturating_sub(host.last_heartbeat);
            let has_subnet = !host.claims.is_empty() || !host.vteps.is_empty();
            heartbeat_age >= ABSENT_AFTER && (has_subnet || heartbeat_age < LISTED)
        });
        absent.cloned().collect()
    }

    /// Forgets the previous addresses of this host, and of the `alive` hosts.
    pub(super) fn remove_previous_addresses(&mut self, own_id: HostId, alive: &[&Member]) {
        let keys: BTreeSet<_> = alive.iter().map(|host| (host.address, host.record.id)).collect();
        let ids: BTreeSet<HostId> = alive.iter().filter_map(|host| host.record.id).chain([own_id]).collect();
        self.0.retain(|key, host| keys.contains(key) || host.id.is_none_or(|id| !ids.contains(&id)));
    }
}

impl KnownHost {
    /// Whether the host with an address and a name is this one, possibly after an upgrade or a new installation.
    pub(super) fn is_replaced_by(&self, address: SocketAddr, name: &str) -> bool {
        self.address == address && (self.name == name || upgrade::is_known_by_address(self.id))
    }
}
