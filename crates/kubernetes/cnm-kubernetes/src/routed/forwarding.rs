//! Detects whether a firewall on this node drops the packets of all pods.
//!
//! Pods' packets pass netfilter's forward hook, but the node's own pings do not. So this check pings from inside a few
//! pods. If none of these pods gets a reply, the check runs `cnm trace`, which follows a test packet and names the rule
//! that drops it.

use std::iter::once;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use linux::Sandbox;
use model::Problem;
use netfilter::settings::ALLOWED_TABLES;
use serde::Deserialize;
use serde_json::Value;
use system::process::{self, Call};
use system::programs;

use super::ping::{NO_PADDING, ping_all};

/// The maximum number of pods that send a ping in one check.
const SAMPLE_SIZE: usize = 4;
/// The pause between two runs of `cnm trace` while the pods' pings keep failing. Each run adds and deletes nftables
/// tables, so it should be rare.
const TRACE_INTERVAL: Duration = Duration::from_secs(60);
/// The table of firewalld's rules, as `cnm trace` names it.
const FIREWALLD_TABLE: &str = "inet firewalld";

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
    /// When `cnm trace` last succeeded. Reset to `None` as soon as the pings stop failing.
    traced_at: Option<Instant>,
    /// The problem to report, if `cnm trace` has found that the firewall drops the pings, or has failed.
    pub(crate) problem: Option<Problem>,
}

impl Forwarding {
    /// Pings from a few `pods`, and sets `self.problem` if this node's firewall drops the pings.
    ///
    /// `other_node` is the address of another node that has answered this node's own pings. If it is given, the pods
    /// ping that address. Otherwise, each pod pings the next pod in the list.
    pub(crate) fn check(&mut self, pods: &[&PodAddress], other_node: Option<IpAddr>) {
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
            self.record_trace(pod.address, trace(pod, destination));
        }
    }

    /// Sets `self.problem` from the outcome of tracing a ping of the pod with this `address`.
    fn record_trace(&mut self, address: IpAddr, outcome: anyhow::Result<TraceReport>) {
        match outcome {
            Ok(report) => {
                self.problem = report.cause.and_then(|cause| blame_firewall(cause, address));
                self.traced_at = Some(Instant::now());
            }
            // A failed trace does not show that the firewall has stopped dropping the pings.
            Err(_) if self.problem.as_ref().is_some_and(Problem::is_critical) => {}
            Err(error) => {
                let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
                let msg = format!(
                    "the {family} pings of pods get no reply, and cnm cannot test this node's firewall: {error:#}"
                );
                let advice = "unless NetworkPolicies refuse these pings, check that the node's forward chains accept \
                              packets from and to the pods' subnet (--cluster-cidr)";
                self.problem = Some(Problem::warning(msg, advice));
            }
        }
    }
}

fn gets_reply(pod: &PodAddress, destination: IpAddr) -> bool {
    let Ok(sandbox) = Sandbox::open(&pod.netns) else { return false };
    let replies = sandbox.run(|| ping_all(pod.address, once(destination), NO_PADDING));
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
    advice: Option<String>,
    rule: Option<DroppingRule>,
    #[serde(rename = "forwardHook")]
    is_in_forward_hook: bool,
    #[serde(rename = "networkPolicy")]
    is_network_policy: bool,
}

/// The firewall rule that has dropped the test packet.
#[derive(Deserialize)]
struct DroppingRule {
    table: String,
}

/// Runs `cnm trace` to follow a test packet from the pod to `destination`.
fn trace(pod: &PodAddress, destination: IpAddr) -> anyhow::Result<TraceReport> {
    let program = programs::find("cnm", "cnm")?;
    let arguments = ["trace", "--json", &pod.netns, &destination.to_string()];
    let output = process::run(&Call { arguments: &arguments, ..Call::new(&program) })?;
    parse_trace(&output.stdout, &output.stderr)
}

/// Parses the output of `cnm trace --json`, which is either a report on stdout or a CNI error on stderr.
fn parse_trace(stdout: &[u8], stderr: &[u8]) -> anyhow::Result<TraceReport> {
    serde_json::from_slice(stdout).map_err(|_| {
        let error: Value = serde_json::from_slice(stderr).unwrap_or_default();
        match error["msg"].as_str() {
            Some(msg) => anyhow!("{msg}"),
            None => anyhow!("`cnm trace` has failed: {}", String::from_utf8_lossy(stderr).trim()),
        }
    })
}

/// Returns a problem if a forward chain of this node has dropped the packet for a reason other than a NetworkPolicy.
/// `address` is the address of the pod that has sent the packet.
fn blame_firewall(cause: DropCause, address: IpAddr) -> Option<Problem> {
    if !cause.is_in_forward_hook || cause.is_network_policy {
        return None;
    }
    let msg = format!("a forward chain of this node drops the packets of pods: {}", cause.text);
    // The trace's advice is for all pods if it names their subnet for firewalld, or the host's settings. Its other
    // advice is for finding the rule.
    let is_firewalld = cause.rule.is_some_and(|rule| rule.table == FIREWALLD_TABLE);
    if let Some(advice) = cause.advice
        && (is_firewalld || advice.contains(ALLOWED_TABLES))
    {
        return Some(Problem::critical(msg, advice));
    }
    let subnet = pod_routes::accepted_subnet(address.into()).ok().flatten();
    let at_least = subnet.map(|subnet| format!(", at least {subnet}")).unwrap_or_default();
    let advice = format!("in that chain, accept packets from and to the pods' subnet (--cluster-cidr{at_least})");
    Some(Problem::critical(msg, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD_KERNEL: &[u8] = br#"{"code": 999, "msg": "trace packets: tracing needs Linux 5.12 or later"}"#;

    fn record(forwarding: &mut Forwarding, stdout: &[u8], stderr: &[u8]) -> Option<Problem> {
        forwarding.record_trace([10, 244, 0, 2].into(), parse_trace(stdout, stderr));
        forwarding.problem.clone()
    }

    #[test]
    fn a_node_that_cannot_trace_says_that_it_cannot_test_its_firewall() {
        let mut forwarding = Forwarding::default();
        let problem = record(&mut forwarding, b"", OLD_KERNEL).unwrap();
        assert!(problem.is_warning());
        assert!(problem.msg.ends_with("firewall: trace packets: tracing needs Linux 5.12 or later"), "{problem}");
        assert_eq!(record(&mut forwarding, br#"{"cause": null}"#, b""), None);
    }

    #[test]
    fn a_failed_trace_does_not_clear_a_firewall_that_drops() {
        let mut forwarding = Forwarding::default();
        let dropped = br#"{"cause": {"text": "policy drop", "forwardHook": true, "networkPolicy": false}}"#;
        let problem = record(&mut forwarding, dropped, b"").unwrap();
        assert!(problem.is_critical());
        assert_eq!(record(&mut forwarding, b"", b"killed"), Some(problem));
    }
}
