//! Remembers the other hosts for 30 days after their last heartbeat.
//!
//! A host's claim must stay valid while the host is down, but gossip forgets an unreachable host quickly. So each agent
//! keeps an announcement ([`KnownHost`]) of every other host. Live hosts advertise the announcements of unreachable
//! ("absent") hosts on their behalf. Of two announcements of the same host, the one with the later heartbeat wins.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use itertools::Itertools;

use super::announcements::{KnownHost, Member};
use crate::clock::{CLAIM_LIFETIME_SECONDS, unix_time};
use crate::host::HostId;

/// After this many seconds without a heartbeat, a host counts as absent: another host then advertises the absent host's
/// address and reserved subnets on its behalf. Until then, the gossip library still distributes what the host itself
/// has advertised.
const ABSENT_AFTER: u64 = 5;
/// For this many seconds after its last heartbeat, an unreachable host counts as recently down. After that, the agent's
/// status lists the host only if host subnets are still reserved for it.
pub(super) const RECENTLY_DOWN_SECONDS: u64 = 24 * 3600;

/// When a host is removed from the cluster, its announcement gets a timestamp that lies this many seconds in the
/// future.
///
/// The removal must be newer than every heartbeat that other hosts have noted for the removed host, even if their
/// clocks are ahead.
const REMOVAL_LEAD: u64 = 60;

/// A gap of this many seconds between two updates of the announcements means that the agent or its host was paused. It
/// is shorter than [`REMOVAL_LEAD`], because after that time an old heartbeat would override a removal.
const PAUSE_SECONDS: u64 = REMOVAL_LEAD / 2;

/// Limits how many tombstones the agent advertises.
const ADVERTISED_REMOVALS: usize = 64;

/// The announcements of the other hosts, keyed by address and host id. The address alone does not identify a host,
/// because DHCP may give the address to another host while the first one is down.
#[derive(Debug, Default)]
pub(crate) struct KnownHosts {
    pub(crate) hosts: BTreeMap<(SocketAddr, HostId), KnownHost>,
    /// The announcements from the agent's state file, if all of them had already expired when the agent started.
    /// Otherwise this list is empty.
    ///
    /// A host that was switched off for 30 days knows no other hosts, just like a new host. This list tells the two
    /// cases apart.
    pub(super) expired_at_start: Vec<KnownHost>,
    /// When [`Self::detect_pause`] was last called (Unix time).
    last_update: Option<u64>,
    /// When the last pause of the agent or its host ended (Unix time).
    resumed: Option<u64>,
}

impl KnownHosts {
    /// Loads the announcements that [`Self::to_saved`] has produced for the state file, and drops the expired ones.
    pub(super) fn restore(saved: &[KnownHost]) -> Self {
        let mut known = Self::default();
        saved.iter().for_each(|host| known.insert(host.clone()));
        known.expire();
        if known.hosts.values().all(|host| host.is_final) {
            known.expired_at_start = saved.iter().filter(|host| !host.is_final).cloned().collect();
        }
        known
    }

    pub(super) fn insert(&mut self, host: KnownHost) {
        self.hosts.insert((host.address, host.id), host);
    }

    /// Returns the remembered hosts, reachable or not, except the hosts that have left the cluster or were removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = &KnownHost> {
        self.hosts.values().filter(|host| !host.is_removed)
    }

    /// Returns the hosts that have left the cluster, or were removed.
    pub(super) fn removed(&self) -> impl Iterator<Item = &KnownHost> {
        self.hosts.values().filter(|host| host.is_removed)
    }

    /// Marks a host as removed, which frees its host subnets.
    pub(super) fn remove(&mut self, host: KnownHost) {
        let last_heartbeat = host.last_heartbeat.max(unix_time() + REMOVAL_LEAD);
        let vteps = BTreeMap::new();
        let claims = BTreeMap::new();
        self.insert(KnownHost { is_removed: true, last_heartbeat, vteps, claims, ..host });
    }

    /// Returns the ids that `cnm cluster rm` has excluded from the cluster.
    pub(super) fn excluded_ids(&self) -> BTreeSet<HostId> {
        self.hosts.values().filter(|host| host.is_final).map(|host| host.id).collect()
    }

    /// Stores a final tombstone in place of all other announcements of its host.
    pub(super) fn exclude(&mut self, tombstone: KnownHost) {
        self.hosts.retain(|_, host| host.id != tombstone.id);
        self.insert(tombstone);
    }

    /// Returns the hosts for the state file. The last heartbeat of a live host is rounded down to the hour, so that the
    /// file does not change every second.
    pub(super) fn to_saved(&self) -> Vec<KnownHost> {
        let mut hosts: Vec<KnownHost> = self.hosts.values().cloned().collect();
        for host in hosts.iter_mut().filter(|host| !host.is_removed && host.last_heartbeat + ABSENT_AFTER > unix_time())
        {
            host.last_heartbeat -= host.last_heartbeat % 3600;
        }
        // If no host is known, write the expired announcements back to the state file. They are the only evidence that
        // this host has been in a cluster before, and the agent needs that evidence after its next restart, too.
        if hosts.iter().all(|host| host.is_final) {
            hosts.extend(self.expired_at_start.iter().cloned());
        }
        hosts
    }

    /// Forgets the hosts that have sent no heartbeat for 30 days, which frees their host subnets.
    pub(super) fn expire(&mut self) {
        let now = unix_time();
        self.hosts.retain(|_, host| host.is_final || now.saturating_sub(host.last_heartbeat) < CLAIM_LIFETIME_SECONDS);
    }

    /// Notes whether the agent or its host has just resumed from a pause. Call it before each update of the
    /// announcements.
    ///
    /// This needs the wall clock, because the monotonic clock stands still while the host is suspended.
    pub(super) fn detect_pause(&mut self) {
        let now = unix_time();
        if self.last_update.replace(now).is_some_and(|last| now.saturating_sub(last) >= PAUSE_SECONDS) {
            self.resumed = Some(now);
        }
    }

    /// Stores the announcement of a host that sends heartbeats. If the host announces that it leaves the cluster, marks
    /// it as removed instead.
    ///
    /// Does nothing for a removed host that may not rejoin yet ([`KnownHost::still_excludes`]).
    pub(super) fn add_live(&mut self, member: &Member) {
        let Member { address, announcement, claims, .. } = member;
        if self.hosts.get(&(*address, announcement.id)).is_some_and(|host| host.still_excludes(member)) {
            return;
        }
        if !self.hosts.contains_key(&(*address, announcement.id)) {
            // If the machine was reinstalled, delete its old announcement.
            self.hosts.retain(|_, host| !host.is_replaced_by(*address, &announcement.name));
        }

        // Right after a pause, a host may look alive only because of heartbeats from before or during the pause.
        let has_just_resumed = self.resumed.is_some_and(|resumed| resumed.abs_diff(unix_time()) < ABSENT_AFTER);
        let last_heartbeat = match self.hosts.get(&(*address, announcement.id)) {
            Some(stored) if has_just_resumed && !stored.is_removed => {
                // The announcement must not expire, even if the clock was set forward by years.
                stored.last_heartbeat.max(unix_time().saturating_sub(CLAIM_LIFETIME_SECONDS / 2))
            }
            _ => unix_time(),
        };
        let host = KnownHost {
            id: announcement.id,
            name: announcement.name.clone(),
            version: announcement.version.clone(),
            address: *address,
            last_heartbeat,
            vteps: member.vteps(),
            idle: member.idle_networks(),
            claims: claims.clone(),
            is_removed: false,
            is_final: false,
        };
        if announcement.has_left { self.remove(host) } else { self.insert(host) }
    }

    /// Stores the announcement of an unreachable host, which a third host has advertised. Does nothing if this host
    /// already has an announcement that is at least as new.
    pub(super) fn add_absent(&mut self, absent: &KnownHost) {
        if self.hosts.values().any(|host| host.is_final && host.id == absent.id) {
            return;
        }
        // The machine that the received announcement `absent` describes may also be stored under another address or
        // id. Discard the received announcement if such a stored announcement is at least as new.
        let is_outdated = self.hosts.values().any(|host| {
            // Announcements with the same address and name normally describe the same machine. But if the stored
            // announcement `host` marks a host as removed, the ids must match, too. A machine that was reinstalled has
            // a new id, and the removal of its old installation does not apply to it.
            let is_replaced =
                absent.is_replaced_by(host.address, &host.name) && (!host.is_removed || host.id == absent.id);
            let is_same = is_replaced || host.id == absent.id;
            is_same && host.last_heartbeat >= absent.last_heartbeat
        });
        if !is_outdated {
            if absent.is_removed {
                // A tombstone replaces all announcements of the removed host, whatever their addresses are.
                self.hosts.retain(|_, host| host.id != absent.id);
            }
            self.insert(absent.clone());
        }
    }

    /// Returns the unreachable hosts that new members must learn about. These are the hosts that went down within the
    /// last day, and the hosts that still have a host subnet in an overlay.
    pub(super) fn absent(&self) -> impl Iterator<Item = &KnownHost> {
        let now = unix_time();
        self.iter().filter(move |host| {
            let heartbeat_age = now.saturating_sub(host.last_heartbeat);
            // A host without `claims` may use the host subnet that follows from its tunnel address.
            let has_subnet = !host.claims.is_empty() || !host.vteps.is_empty();
            heartbeat_age >= ABSENT_AFTER && (has_subnet || heartbeat_age < RECENTLY_DOWN_SECONDS)
        })
    }

    /// Returns the tombstones that must be advertised to the cluster. `alive` lists the members that currently send
    /// heartbeats, and `excluded_alive` the excluded hosts that do.
    ///
    /// The newest [`ADVERTISED_REMOVALS`] tombstones are always included. An older tombstone is included only if some
    /// host has missed the removal. There are two signs of that:
    /// - The removed host still sends heartbeats.
    /// - A live host still lists the removed host as a member.
    pub(super) fn removals(&self, alive: &[&Member], excluded_alive: &BTreeSet<HostId>) -> Vec<&KnownHost> {
        let absent = alive.iter().flat_map(|host| &host.absent).filter(|host| !host.is_removed).map(|host| host.id);
        let member_ids: BTreeSet<HostId> = absent.chain(alive.iter().map(|host| host.announcement.id)).collect();

        let removed = self.removed().sorted_by_key(|host| Reverse(host.last_heartbeat));
        let is_needed = |(rank, host): &(usize, &KnownHost)| {
            *rank < ADVERTISED_REMOVALS || member_ids.contains(&host.id) || excluded_alive.contains(&host.id)
        };
        removed.enumerate().filter(is_needed).map(|(_, host)| host).collect()
    }

    /// Whether a host has left the cluster, or was removed.
    pub(super) fn is_removed(&self, host: &Member) -> bool {
        self.hosts.get(&(host.address, host.announcement.id)).is_some_and(|host| host.is_removed)
    }

    /// Deletes the announcements that hosts have left behind at their old addresses.
    ///
    /// For each host in `alive`, only the announcement with its current address is kept. Announcements with this host's
    /// id, `own_id`, are deleted, too. For a host that is not alive, a tombstone replaces the older announcements at
    /// its other addresses.
    pub(super) fn remove_previous_addresses(&mut self, own_id: HostId, alive: &[&Member]) {
        let keys: BTreeSet<_> = alive.iter().map(|host| (host.address, host.announcement.id)).collect();
        let ids: BTreeSet<HostId> = alive.iter().map(|host| host.announcement.id).chain([own_id]).collect();
        self.hosts.retain(|key, host| host.is_final || keys.contains(key) || !ids.contains(&host.id));

        let removal_times: BTreeMap<HostId, u64> = self.removed().map(|host| (host.id, host.last_heartbeat)).collect();
        self.hosts.retain(|key, host| {
            let removed_at = removal_times.get(&host.id);
            keys.contains(key) || removed_at.is_none_or(|removed_at| host.last_heartbeat >= *removed_at)
        });
    }
}

impl KnownHost {
    /// Returns whether `member` was removed from the cluster according to this announcement, and may not rejoin yet.
    ///
    /// After a removal, other hosts may reserve the subnets of the removed host. If that host returned with its old
    /// reservations, it would take the ranges back, because the older reservation wins a conflict.
    ///
    /// So the host stays excluded as long as any of its reservations is older than the removal. When the host learns of
    /// its removal, it gives its reservations new start times, and can then rejoin.
    pub(super) fn still_excludes(&self, member: &Member) -> bool {
        // In the announcement of a removed host, `last_heartbeat` holds the time of the removal, plus a margin for
        // clock differences.
        let mut claim_start_times = member.claims.values().flat_map(|claim| claim.subnets.values().flatten());
        self.is_removed
            && self.id == member.announcement.id
            && claim_start_times.any(|since| *since < self.last_heartbeat)
    }

    /// Whether a host with the given `address` and `name` replaces this announcement. It does if the announcement has
    /// the same address and name: the host is then the same machine, for example after an upgrade or a reinstallation.
    ///
    /// A tombstone is an exception. It stays even if both match, because it must keep overriding older announcements of
    /// the removed host.
    pub(super) fn is_replaced_by(&self, address: SocketAddr, name: &str) -> bool {
        self.address == address && self.name == name && !self.is_removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::announcements::HostAnnouncement;

    fn member(id: HostId) -> Member {
        let name = format!("host{id}");
        let announcement = HostAnnouncement {
            name,
            epoch: 1,
            id,
            version: String::new(),
            tunnel: None,
            has_left: false,
            key: None,
            lists: BTreeMap::new(),
        };
        Member::new(([198, 18, (id >> 8) as u8, id as u8], 4794).into(), announcement)
    }

    #[test]
    fn an_old_removal_is_advertised_only_against_a_host_that_does_not_know_it() {
        let mut known = KnownHosts::default();
        (0..1000).for_each(|id| known.add_live(&member(id)));
        let hosts: Vec<KnownHost> = known.iter().cloned().collect();
        for (host, last_heartbeat) in hosts.iter().cloned().zip(0..) {
            known.insert(KnownHost { is_removed: true, last_heartbeat, ..host });
        }
        let ids = |alive: &[&Member]| -> Vec<HostId> {
            known.removals(alive, &BTreeSet::new()).iter().map(|host| host.id).collect()
        };

        let latest: Vec<HostId> = (0..1000).rev().take(ADVERTISED_REMOVALS).collect();
        assert_eq!(ids(&[&member(2000)]), latest);
        let was_down = Member { absent: vec![hosts[7].clone()], ..member(2000) };
        assert_eq!(ids(&[&was_down, &member(3)]), [latest, vec![7, 3]].concat());
    }

    /// A new agent process can get a host's last gossip from its old and its new address at once.
    #[test]
    fn a_host_that_has_moved_and_left_is_forgotten_at_both_addresses() {
        let before_move = member(1);
        let mut leaving = Member { address: member(2).address, ..member(1) };
        leaving.announcement.has_left = true;
        let mut known = KnownHosts::default();
        known.add_live(&before_move);
        known.add_live(&leaving);
        known.add_live(&member(3));
        let members = |known: &KnownHosts| -> Vec<HostId> { known.iter().map(|host| host.id).collect() };

        // While both send heartbeats, the host that leaves may be a clone of the other one.
        known.remove_previous_addresses(0, &[&before_move, &leaving]);
        assert_eq!(members(&known), [1, 3]);

        known.remove_previous_addresses(0, &[]);
        assert_eq!(members(&known), [3]);
        assert_eq!(known.removed().count(), 1);
    }
}
