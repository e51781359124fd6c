//! Counts the traffic on the UDP port over which the agents gossip, and notes who has sent the datagrams.
//!
//! The agent uses these statistics for its metrics, to report problems such as a host with the wrong key, and to know
//! which hosts have a valid key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of remembered senders. The limit bounds the memory, because source addresses can be spoofed.
const MAX_SENDERS: usize = 1000;

/// How long the agent keeps reporting a problem with a sender, such as a wrong key, after it has last refused a
/// datagram from that sender.
const REPORT_TIME: Duration = Duration::from_secs(10);

/// Why a datagram was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rejection {
    /// The datagram is too short, too long, or damaged.
    Malformed,
    /// The datagram has a version that this program does not know.
    OtherVersion,
    /// The datagram cannot be decrypted with any of this host's keys.
    WrongKey,
    /// The datagram lacks this agent process's session id, which senders learn in a handshake. That is normal for the
    /// first datagram after a start. Otherwise it may be a captured datagram that an attacker has sent again.
    Unconfirmed,
    /// The datagram has arrived before, or is much older than the newest one.
    Replayed,
    /// Accepting the datagram would make this agent's list of known agent processes too long.
    TooManyProcesses,
}

/// Traffic counters of the agent's UDP port for gossip, and what the agent has learnt about the senders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Statistics {
    /// Bytes sent, without the headers of IP and UDP.
    pub(crate) sent: u64,
    /// Bytes received and accepted, without the headers of IP and UDP.
    pub(crate) received: u64,
    /// Number of refused datagrams, by reason.
    pub(crate) rejected: BTreeMap<Rejection, u64>,
    /// The time of the last refused datagram, by sender and reason.
    pub(crate) senders: BTreeMap<(IpAddr, Rejection), Instant>,
    /// The time at which expired entries were last removed from `senders`. `None` before the first refused datagram.
    senders_pruned_at: Option<Instant>,
    /// The hosts whose datagrams arrive through NAT. The key is the address that a host advertises, and the value is
    /// the source address with which its datagrams arrive.
    pub(crate) translated: BTreeMap<SocketAddr, SocketAddr>,
    /// The source addresses that other hosts see instead of this host's address. Empty unless this host is behind NAT.
    pub(crate) public_addresses: BTreeSet<IpAddr>,
    /// For each host that sees one of the `public_addresses`, that address.
    pub(crate) seen_as: BTreeMap<SocketAddr, IpAddr>,
    /// The senders that have proved to have a valid cluster key. The set is cleared when a key is removed from the
    /// configuration, because any of these senders may have used the removed key.
    pub(crate) authenticated: BTreeSet<SocketAddr>,
    /// The time of each host's last handshake. A host sends one only in response to a datagram of this process.
    pub(crate) handshakes: BTreeMap<SocketAddr, Instant>,
    /// Whether a key was removed from the configuration while this process ran.
    pub(crate) has_removed_key: bool,
}

impl Statistics {
    /// Counts a refused datagram, and remembers its sender so that the agent can report the problem.
    pub(super) fn reject(&mut self, sender: IpAddr, rejection: Rejection) {
        *self.rejected.entry(rejection).or_default() += 1;
        // Remove expired senders at most once per `REPORT_TIME`, so that a flood of refused datagrams costs little CPU
        // time.
        if self.senders_pruned_at.is_none_or(|time| time.elapsed() >= REPORT_TIME) {
            self.senders.retain(|_, time| time.elapsed() < REPORT_TIME);
            self.senders_pruned_at = Some(Instant::now());
        }
        if self.senders.len() < MAX_SENDERS || self.senders.contains_key(&(sender, rejection)) {
            self.senders.insert((sender, rejection), Instant::now());
        }
    }

    /// Counts an accepted datagram, and notes that its sender has a valid cluster key.
    pub(super) fn accept(&mut self, sender: SocketAddr, bytes: usize) {
        self.received += bytes as u64;
        self.authenticated.insert(sender);
    }

    pub(super) fn note_removed_key(&mut self) {
        self.authenticated.clear();
        self.has_removed_key = true;
    }

    /// Notes that a host's datagrams arrive through NAT, if their `source` address differs from the address that the
    /// host has `advertised`.
    pub(super) fn note_source(&mut self, advertised: SocketAddr, source: SocketAddr) {
        if advertised != source && self.translated.len() < MAX_SENDERS {
            self.translated.insert(advertised, source);
        }
    }

    /// Hosts from which a datagram was refused for this reason in the last ten seconds.
    pub(crate) fn senders_with(&self, rejection: Rejection) -> impl Iterator<Item = IpAddr> {
        let recent = self.senders.iter().filter(|(_, time)| time.elapsed() < REPORT_TIME);
        recent.filter_map(move |((sender, reason), _)| (*reason == rejection).then_some(*sender))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn past_senders_make_room_for_a_new_host_with_a_wrong_key() {
        let mut statistics = Statistics::default();
        for number in (0..u32::MAX).take(2 * MAX_SENDERS) {
            statistics.reject(IpAddr::V4(number.into()), Rejection::Malformed);
        }
        assert_eq!(statistics.senders.len(), MAX_SENDERS);

        tokio::time::advance(REPORT_TIME).await;
        let host = IpAddr::from([192, 0, 2, 1]);
        statistics.reject(host, Rejection::WrongKey);
        assert_eq!(Vec::from_iter(statistics.senders_with(Rejection::WrongKey)), [host]);
    }
}
