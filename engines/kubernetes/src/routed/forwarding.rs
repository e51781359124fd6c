//! Detects whether a firewall on this node drops the packets of all pods.
//!
//! Pods' packets pass netfilter's forward hook, but the node's own pings do not. So this check pings from inside a few
//! pods. If none of these pods gets a reply, the check runs `cnm trace`, which follows a test packet and names the rule
//! that drops it.

use std::iter::once;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use linux::Sandbox;
use problem::Problem;
use serde::Deserialize;
use system::process::{self, Call};
use system::{log, programs};

use super::ping::{NO_PADDING, ping_all};

/// The maximum number of pods that send a ping in one check. If none of them gets a reply, `cnm trace` examines the
/// node's firewall.
const SAMPLE_SIZE: usize = 4;
/// The pause between two runs of `cnm trace` while the pods' pings keep failing. Each run adds and deletes nftables
/// tables, so it should be rare.
const TRACE_INTERVAL: Duration = Duration::from_secs(60);

/// One address of a running pod.
#[derive(Debug, Clone)]
pub(crate) struct PodAddress {
    pub(crate) address: IpAddr,
    /// The path of the pod's network namespace.
    pub(crate) netns: String,
}

/// The state of the periodic check that this node's firewall forwards pods' packets, for one address family.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The index of the pod that sends the next ping, modulo the number of pods. A pod that gets a reply is used again
    /// in the next check. After a failed ping, the index moves on to the next pod.
    cursor: usize,
    /// When `cnm trace` last ran. Reset to `None` as soon as the pings stop failing.
    traced_at: Option<Instant>,
    /// The problem to report, if `cnm trace` has found that the firewall drops the pings.
    pub(crate) problem: Option<Problem>,
}

impl Forwarding {
    /// Pings from a few `pods`, and sets `self.problem` if this node's firewall drops the pings.
    ///
    /// `other_node` is the address of another node that has answered this node's own pings. If it is given, the pods
    /// ping that address. Otherwise, each pod pings the next pod in the list.
    pub(crate) fn check(&mut self, pods: &[&PodAddress], other_node: Option<IpAddr>) {
        // Skip the pings if there is no destination: this node has only one pod, and no other node is reachable.
        let attempts = if pods.len() == 1 && other_node.is_none() { 0 } else { pods.len().min(SAMPLE_SIZE) };
        let mut failed = None;
        for _ in 0..attempts {
            let pod = pods[self.cursor % pods.len()];
            let destination = other_node.unwrap_or(pods[(self.cursor + 1) % pods.len()].address);
            if gets_reply(pod, destination) {
                failed = None;
                break;
            }
            failed = Some((pod, destination));
            self.cursor += 1;
        }

        let Some((pod, destination)) = failed else {
            self.problem = None;
            self.traced_at = None;
            return;
        };
        if self.traced_at.is_none_or(|time| time.elapsed() >= TRACE_INTERVAL) {
            self.problem = match trace(pod, destination) {
                Ok(report) => report.cause.and_then(blame_firewall),
                Err(error) => {
                    log::warn(format!("cannot find out why the pings of pod {} get no reply: {error:#}", pod.address));
                    None
                }
            };
            self.traced_at = Some(Instant::now());
        }
    }
}

fn gets_reply(pod: &PodAddress, destination: IpAddr) -> bool {
    const ECHO_IDENTIFIER: u16 = 0;
    let Ok(sandbox) = Sandbox::open(&pod.netns) else { return false };
    let replies = sandbox.run(|| ping_all(pod.address, once(destination), ECHO_IDENTIFIER, NO_PADDING));
    matches!(replies, Ok(Ok(replied)) if !replied.is_empty())
}

/// The part of the output of `cnm trace --json` that this check needs.
#[derive(Deserialize)]
struct TraceReport {
    /// Why the test packet or its reply did not get through. `None` if both did.
    cause: Option<DropCause>,
}

/// The reason why the test packet of `cnm trace` was dropped.
#[derive(Deserialize)]
struct DropCause {
    text: String,
    #[serde(rename = "forwardHook")]
    is_in_forward_hook: bool,
    #[serde(rename = "networkPolicy")]
    is_network_policy: bool,
}

/// Runs `cnm trace` to follow a test packet from the pod to `destination`.
fn trace(pod: &PodAddress, destination: IpAddr) -> anyhow::Result<TraceReport> {
    let program = programs::find("cnm", "cnm")?;
    let arguments = ["trace", "--json", &pod.netns, &destination.to_string()];
    let output = process::run(&Call { arguments: &arguments, ..Call::new(&program) })?;
    serde_json::from_slice(&output.stdout)
        .with_context(|| format!("`cnm trace` has failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Returns a problem if a forward chain of this node has dropped the packet for a reason other than a NetworkPolicy.
fn blame_firewall(cause: DropCause) -> Option<Problem> {
    if !cause.is_in_forward_hook || cause.is_network_policy {
        return None;
    }
    let msg = format!("a forward chain of this node drops the packets of pods: {}", cause.text);
    Some(Problem::critical(msg, "in that chain, accept packets from and to the pods' subnet (--cluster-cidr)"))
}
