//! Finds out whether a host whose agent is silent is down: then its containers are removed.

use std::net::SocketAddr;
use std::time::Duration;

use tracing::info;

use super::{Agent, STALE_TIME};
use crate::ping;

/// How long an agent must be silent until its host is pinged. Without an answer, its containers are removed. Heartbeats are often this
/// late, but a ping costs less than a late discovery.
const PING_AFTER: Duration = Duration::from_millis(500);
/// How long a host has to answer a ping. The kernel repeats a lost ARP request after a second.
const PING_TIMEOUT: Duration = Duration::from_millis(1100);
/// Pause between two pings of a host that answers although its agent is silent.
const PING_INTERVAL: Duration = Duration::from_secs(1);

impl Agent<'_> {
    /// Pings the hosts whose agents are silent.
    pub(super) fn ping_silent_hosts(&mut self) {
        for host in self.cluster.hosts().filter(|host| host.silence >= PING_AFTER) {
            if self.pinged.insert(host.address) {
                self.pings.spawn(async move {
                    // Without CAP_NET_RAW, it cannot be pinged. Then a host with a silent agent counts as down.
                    let answered = ping::answers(host.address.ip(), host.tunnel, PING_TIMEOUT).await;
                    if answered {
                        tokio::time::sleep(PING_INTERVAL).await;
                    }
                    (host.address, answered)
                });
            }
        }
    }

    /// Removes the containers of a host that does not answer, or has no valid key, unless its agent has been heard again meanwhile.
    /// Returns whether it did.
    pub(super) fn handle_ping_result(&mut self, address: SocketAddr, answered: bool) -> bool {
        self.pinged.remove(&address);
        // Any machine answers pings, also one whose key was replaced because it was stolen.
        let is_member = self.cluster.may_have_key(address, STALE_TIME);
        let is_down =
            !(answered && is_member) && self.cluster.hosts().any(|host| host.address == address && !host.alive);
        if is_down {
            let reason = if answered { "has sent nothing with a valid key" } else { "does not answer" };
            info!("{address} {reason}: its containers are removed");
            self.cluster.forget(address);
            self.save_hosts();
        }
        is_down
    }
}
