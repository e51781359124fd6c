//! Finds the connections that were opened during a gap, and ends those that the policies refuse.
//!
//! conntrack alone does not show these connections. A flush of the whole ruleset also stops connection tracking, so a
//! connection may have no entry, or an entry that was picked up from a packet of its server. For TCP, the sockets of
//! the pods fill in what conntrack has missed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::{Instant, SystemTime};

use model::pod_policy::PodConnection;
use netfilter::{Conntrack, TrackedConnection};
use network_policy::{Cluster, Evaluator};
use pod_tables::policy_table::{PolicyTable, blocking_time};

use super::sockets;

/// The refused connections of this node's gaps.
#[derive(Default)]
pub(super) struct EndedConnections {
    /// Until when each connection's server stays blocked. The next flush deletes these blocks, too, so they must be
    /// written again after each gap.
    blocked_until: BTreeMap<PodConnection, Instant>,
    /// How many connections were found since [`EndedConnections::end_refused`] last succeeded.
    new_count: usize,
}

impl EndedConnections {
    /// Ends the connections that were opened after `start`, and that the policies refuse. Returns their number.
    pub(super) fn end_refused(
        &mut self,
        start: SystemTime,
        table: &mut PolicyTable,
        cluster: &Cluster,
        evaluator: &Evaluator<'_>,
    ) -> anyhow::Result<usize> {
        let addresses = evaluator.isolated_addresses();
        // Read the sockets first. A connection that is opened in between must not seem to be untracked.
        let mut sockets = BTreeSet::new();
        let unreadable_pods = sockets::add_tcp_connections(&mut sockets, &addresses);
        let mut conntrack = Conntrack::open()?;
        let opened = find_opened(start, &conntrack.connections_of(&addresses)?, sockets);

        let now = Instant::now();
        self.blocked_until.retain(|connection, until| *until > now && !evaluator.allows(*connection));
        for connection in opened.tracked.iter().chain(&opened.untracked).copied() {
            let is_refused = !evaluator.allows(connection) && !linux::is_own_address(connection.client.ip())?;
            if is_refused && self.blocked_until.insert(connection, now + blocking_time(connection)).is_none() {
                self.new_count += 1;
            }
        }
        if !self.blocked_until.is_empty() {
            let blocked = table.block_servers(&Vec::from_iter(self.blocked_until.keys().copied()));
            // List the entries again, because servers could create new entries until they were blocked.
            let mut entries = conntrack.connections_of(&addresses)?;
            entries.retain(|entry| is_created_after(entry, start) && self.contains(entry.connection()));
            conntrack.delete_entries(entries)?;
            blocked?;
        }

        // An allowed connection without an entry would stall if its server sends first, and the policies refuse that
        // direction. A server that is no pod is left out, because its connection may need NAT.
        for connection in opened.untracked {
            let would_stall = !self.contains(connection) && !evaluator.allows(connection.reversed());
            if would_stall && cluster.is_pod_address(connection.server.ip()) {
                conntrack.create_established(connection.client, connection.server)?;
            }
        }
        unreadable_pods.map(|()| take(&mut self.new_count))
    }

    fn contains(&self, connection: PodConnection) -> bool {
        self.blocked_until.contains_key(&connection) || self.blocked_until.contains_key(&connection.reversed())
    }
}

/// The connections that were opened during a gap.
struct OpenedConnections {
    /// The connections that are known from conntrack.
    tracked: Vec<PodConnection>,
    /// The TCP connections whose handshake conntrack has not seen.
    untracked: BTreeSet<PodConnection>,
}

/// Returns the connections that were opened after `start`, from conntrack's `entries` and the pods' TCP `sockets`.
fn find_opened(
    start: SystemTime,
    entries: &[TrackedConnection],
    sockets: BTreeSet<PodConnection>,
) -> OpenedConnections {
    let mut tracked = Vec::new();
    let mut untracked = sockets.clone();
    for entry in entries {
        let connection = entry.connection();
        if is_created_after(entry, start) {
            let has_socket = sockets.contains(&connection) || sockets.contains(&connection.reversed());
            if entry.is_picked_up && has_socket {
                continue;
            }
            tracked.push(connection);
        }
        for socket in [entry.at_client, entry.at_server] {
            untracked.remove(&socket);
            untracked.remove(&socket.reversed());
        }
    }
    OpenedConnections { tracked, untracked }
}

/// Whether conntrack has created `entry` after `time`. An entry without a timestamp is older than the node's policies.
fn is_created_after(entry: &TrackedConnection, time: SystemTime) -> bool {
    entry.created_at.is_some_and(|created_at| created_at >= time)
}
