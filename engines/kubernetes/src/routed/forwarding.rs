//! Finds a firewall on this node that drops the packets of all pods.
//!
//! The node's own pings do not pass its forward hook, so this check pings from inside of pods. If none of them gets a
//! reply, `cnm trace` says whether the node's firewall is the cause.

use std::iter::once;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use linux::Sandbox;
use problem::Problem;
use serde_json::Value;
use system::process::{self, Call};
use system::programs;

use super::ping::{SMALLEST, ping_all};

/// How many pods must fail before the firewall is examined.
const SAMPLE_SIZE: usize = 4;
/// The pause between two traces of the same failure. A trace adds and deletes firewall tables, so it should be rare.
const TRACE_INTERVAL: Duration = Duration::from_secs(60);

/// One address of a running pod.
#[derive(Debug, Clone)]
pub(crate) struct PodAddress {
    pub(crate) address: IpAddr,
    /// The path of the pod's network namespace.
    pub(crate) netns: String,
}

/// The state of the check for one address family.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The position of the pod that is tried first. It stays at a pod that gets replies, and otherwise moves on.
    cursor: usize,
    traced_at: Option<Instant>,
    pub(crate) problem: Option<Problem>,
}

impl Forwarding {
    /// Updates `problem`. `other_node` is an address that answers this node's own pings. Without one, each pod pings
    /// the next pod.
    pub(crate) fn check(&mut self, pods: &[&PodAddress], other_node: Option<IpAddr>) {
        // The only pod of the only node has nobody to ping.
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
            self.problem = trace(pod, destination).and_then(|report| blame_firewall(&report["cause"]));
            self.traced_at = Some(Instant::now());
        }
    }
}

fn gets_reply(pod: &PodAddress, destination: IpAddr) -> bool {
    let Ok(sandbox) = Sandbox::open(&pod.netns) else { return false };
    let replies = sandbox.run(|| ping_all(pod.address, once(destination), 0, SMALLEST));
    matches!(replies, Ok(Ok(replied)) if !replied.is_empty())
}

/// Returns the JSON report of `cnm trace`. `None` if the pod has ended, or the kernel cannot trace.
fn trace(pod: &PodAddress, destination: IpAddr) -> Option<Value> {
    let program = programs::find("cnm", "cnm").ok()?;
    let arguments = ["trace", "--json", &pod.netns, &destination.to_string()];
    let output = process::run(&Call { arguments: &arguments, ..Call::new(&program) }).ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// Returns a problem if the `cause` of a trace is the node's forward hook, and not a NetworkPolicy.
fn blame_firewall(cause: &Value) -> Option<Problem> {
    if cause["forwardHook"] != true || cause["networkPolicy"] == true {
        return None;
    }
    let msg = format!("a forward chain of this node drops the packets of pods: {}", cause["text"].as_str()?);
    Some(Problem::critical(msg, "let that chain accept packets from and to the --cluster-cidr"))
}
