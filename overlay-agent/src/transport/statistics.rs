//! Counts what was sent, received and refused.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

/// How many senders of refused datagrams are remembered. An attacker can invent any number of them.
const MAX_SENDERS: usize = 1000;

/// Why a datagram was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// It is too short, too long, or damaged.
    Malformed,
    /// It has a version that this program does not know.
    OtherVersion,
    /// It cannot be decrypted with any of this host's keys.
    WrongKey,
    /// It is for another session. That is normal for the first datagram after a start. Otherwise it may be a recorded datagram
    /// that an attacker has sent again.
    Unconfirmed,
    /// It has arrived before, or is much older than the newest one.
    Replayed,
    /// It names more agent processes than fit into a message.
    TooManyProcesses,
}

/// Counters of the UDP port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Bytes sent, without the headers of IP and UDP.
    pub sent: u64,
    /// Bytes received and accepted, without the headers of IP and UDP.
    pub received: u64,
    /// Number of refused datagrams, by reason.
    pub rejected: BTreeMap<Rejection, u64>,
    /// When a datagram of each sender was last refused, and why. Only the first thousand senders are listed.
    pub senders: BTreeMap<(IpAddr, Rejection), Instant>,
    /// The hosts of which datagrams have arrived from another address than their own, with that address.
    pub translated: BTreeMap<SocketAddr, SocketAddr>,
    /// The other addresses than its own from which datagrams of this host arrive. Empty unless it is behind NAT.
    pub public_addresses: BTreeSet<IpAddr>,
    /// The senders of datagrams that were accepted since a key was last removed. So each of them has a key that is still valid.
    pub authenticated: BTreeSet<SocketAddr>,
    /// Whether a key was removed from the configuration while this process ran.
    pub has_removed_key: bool,
}

impl Statistics {
    pub(super) fn reject(&mut self, sender: IpAddr, rejection: Rejection) {
        *self.rejected.entry(rejection).or_default() += 1;
        if self.senders.len() < MAX_SENDERS || self.senders.contains_key(&(sender, rejection)) {
            self.senders.insert((sender, rejection), Instant::now());
        }
    }

    /// Notes from which address the datagrams of a host arrive.
    pub(super) fn note_address(&mut self, own: SocketAddr, from: SocketAddr) {
        if own != from && self.translated.len() < MAX_SENDERS {
            self.translated.insert(own, from);
        }
    }

    /// Hosts from which a datagram was refused for this reason in the last ten seconds.
    pub fn senders_with(&self, rejection: Rejection) -> impl Iterator<Item = IpAddr> {
        let is_recent = move |((_, reason), last): &(&(IpAddr, Rejection), &Instant)| {
            *reason == rejection && last.elapsed() < Duration::from_secs(10)
        };
        self.senders.iter().filter(is_recent).map(|((sender, _), _)| *sender)
    }
}
