//! Finds out whether a host without heartbeats is down, or only its agent.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tracing::info;

use crate::cluster::Members;
use crate::probe::paths::Paths;
use crate::probe::ping;
use crate::probe::sockets::{Destination, ProbeSockets};

/// How long a heartbeat must be missing until its host is pinged. Heartbeats are often this late, but a ping costs less
/// than a late discovery.
const PING_AFTER: Duration = Duration::from_millis(500);
/// How long a near host has to answer a ping. The kernel repeats a lost ARP request after a second.
const PING_TIMEOUT: Duration = Duration::from_millis(1100);
/// Pause between two pings of a host that answers although it sends no heartbeats.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The running pings.
#[derive(Default)]
pub(super) struct Liveness {
    pings: JoinSet<Probe>,
    /// The hosts to which `pings` are sent.
    pinged: BTreeSet<SocketAddr>,
}

/// The result of a ping.
pub(super) struct Probe {
    pub(super) host: SocketAddr,
    has_answered: bool,
}

impl Liveness {
    /// Pings the hosts whose heartbeats are missing.
    pub(super) fn ping_late_hosts(&mut self, members: &Members, paths: &Paths, sockets: &Arc<dyn ProbeSockets>) {
        for member in members.others().filter(|member| members.heartbeat_age(member) >= PING_AFTER) {
            let host = member.address;
            if self.pinged.insert(host) {
                // Its own address may have changed, or be behind NAT. A firewall may pass only the UDP ports.
                let tunnel = members.tunnel_address_of(member).map(Destination::from);
                let others = tunnel.into_iter().chain(paths.gateways_of(host)).collect();
                let timeout = ping::extend_timeout(PING_TIMEOUT, paths.longest_round_trip(Some(host)));
                let answers = ping::answers(sockets.clone(), host.ip(), others, timeout);
                self.pings.spawn(async move {
                    // Without CAP_NET_RAW, it cannot be pinged. Then a host without heartbeats counts as down.
                    let has_answered = answers.await;
                    if has_answered {
                        tokio::time::sleep(PING_INTERVAL).await;
                    }
                    Probe { host, has_answered }
                });
            }
        }
    }

    /// Waits until a ping ends. `None` if none is running. Can be cancelled.
    pub(super) async fn next(&mut self) -> Option<Probe> {
        let probe = self.pings.join_next().await?.ok()?;
        self.pinged.remove(&probe.host);
        Some(probe)
    }
}

impl Probe {
    /// Whether the host does not answer, or has no valid key, and still sends no heartbeats. Logs it if so.
    pub(super) fn finds_host_down(&self, members: &Members) -> bool {
        // Any machine answers pings, also one whose key was rotated because it was stolen.
        let is_running = self.has_answered && members.may_have_key(self.host);
        let is_down = !is_running && members.others().any(|host| host.address == self.host && !members.is_alive(host));
        if is_down {
            let reason = if self.has_answered { "has sent nothing with a valid key" } else { "does not answer" };
            info!("{} {reason}: its containers are removed", self.host);
        }
        is_down
    }
}
