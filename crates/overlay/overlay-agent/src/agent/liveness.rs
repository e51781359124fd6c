//! Finds out by ping whether a host that sends no heartbeats is down, or whether only its agent has stopped.
//!
//! If only a host's agent has stopped, its containers still run, and this host must keep sending packets to them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use system::log;
use tokio::task::JoinSet;

use crate::cluster::Members;
use crate::probe::paths::Paths;
use crate::probe::ping;
use crate::probe::sockets::{Destination, ProbeSockets};

/// A host is pinged when its last heartbeat is at least this old. Healthy hosts often reach this limit too, but a
/// needless ping does less harm than a delay in detecting a failed host.
const PING_AFTER: Duration = Duration::from_millis(500);
/// The ping timeout for a host with a short round-trip time. It exceeds one second, because the kernel waits that long
/// before it repeats a lost ARP request.
const PING_TIMEOUT: Duration = Duration::from_millis(1100);
/// Pause between two pings of a host that answers although it sends no heartbeats.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The running pings of hosts whose heartbeats are late.
#[derive(Default)]
pub(super) struct Liveness {
    pings: JoinSet<PingResult>,
    /// The hosts that have a task in `pings`.
    pinged: BTreeSet<SocketAddr>,
}

pub(super) struct PingResult {
    pub(super) host: SocketAddr,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Answered,
    TimedOut,
    NotSent,
}

impl Liveness {
    /// Pings the hosts whose heartbeats are missing.
    pub(super) fn ping_late_hosts(&mut self, members: &Members, paths: &Paths, sockets: &Arc<dyn ProbeSockets>) {
        for member in members.others().filter(|member| members.heartbeat_age(member) >= PING_AFTER) {
            let host = member.address;
            if self.pinged.insert(host) {
                // A ping to the underlay address can fail although the host is running: the address may have changed,
                // or NAT or a firewall may drop ICMP. So fall back to the host's WireGuard address, and to its gateway
                // addresses in the overlays. These pings go through tunnels, so the underlay sees them as UDP.
                let tunnel = members.wireguard_address_of(member).map(Destination::from);
                let fallbacks = tunnel.into_iter().chain(paths.gateways_of(host)).collect();
                let timeout = ping::extend_timeout(PING_TIMEOUT, paths.longest_round_trip_to(host));
                let answers = ping::answers(sockets.clone(), host.ip(), fallbacks, timeout);
                self.pings.spawn(async move {
                    let outcome = match answers.await {
                        Ok(true) => Outcome::Answered,
                        Ok(false) => Outcome::TimedOut,
                        // Without `CAP_NET_RAW`, no ping will ever work, so the heartbeats alone decide.
                        Err(error) if error.kind() == ErrorKind::PermissionDenied => Outcome::TimedOut,
                        Err(error) => {
                            log::warn(format!(
                                "cannot ping {host}: {error}; its containers stay connected until a ping can be sent"
                            ));
                            Outcome::NotSent
                        }
                    };
                    // Sleep to delay the next ping: no new ping task starts for this host until this task has ended.
                    if outcome != Outcome::TimedOut {
                        tokio::time::sleep(PING_INTERVAL).await;
                    }
                    PingResult { host, outcome }
                });
            }
        }
    }

    /// Waits until a ping ends. Returns `None` if no ping is running. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<PingResult> {
        let result = self.pings.join_next().await?.ok()?;
        self.pinged.remove(&result.host);
        Some(result)
    }
}

impl PingResult {
    /// Whether the pinged host counts as down. If so, logs the reason.
    ///
    /// A host whose heartbeats have resumed is never down. Any other host is down if the ping has timed out, or if it
    /// lacks the cluster's secret key ([`Members::may_have_key`]).
    pub(super) fn finds_host_down(&self, members: &Members) -> bool {
        let reason = match self.outcome {
            Outcome::TimedOut => "does not answer",
            // A ping reply is not enough, because a stolen machine still answers pings after the administrator has
            // rotated the cluster key to lock it out. A host proves that it has a valid key by sending an authenticated
            // datagram.
            _ if !members.may_have_key(self.host) => "has sent nothing with a valid key",
            Outcome::Answered | Outcome::NotSent => return false,
        };
        let is_down = members.others().any(|host| host.address == self.host && !members.is_alive(host));
        if is_down {
            log::info(format!(
                "{} {reason}: no packets are sent to containers on that host until it is back",
                self.host
            ));
        }
        is_down
    }
}
