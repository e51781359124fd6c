//! The result of a trace. Its JSON form is the output of `cnm trace --json`.

use std::net::{IpAddr, SocketAddr};

use netfilter::tracer::MatchedRule;
use serde::Serialize;

/// What has happened to a probe and its reply.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The steps of the probe, followed by the steps of its reply.
    pub steps: Vec<Step>,
    /// Why the probe did not get through. `None` if it did.
    pub cause: Option<Cause>,
    /// The parts of the path that the trace cannot see.
    pub blind: Vec<String>,
    /// How the probe has left the host, if it has.
    #[serde(skip)]
    pub departure: Option<Departure>,
}

impl Report {
    /// Says whether the probe got through.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.cause.as_ref().map_or(Verdict::Reached, Cause::verdict)
    }
}

/// Whether a probe got through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// The probe has reached a server, and the reply has returned.
    Reached,
    /// The probe or its reply was dropped or refused.
    Dropped,
    /// The probe or its reply went where the trace cannot follow.
    Unknown,
}

/// One line of a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    /// The kind of event that this step reports, such as routing or NAT.
    pub kind: StepKind,
    /// The human-readable description of the step.
    pub text: String,
}

/// The kind of event that a [`Step`] of a trace reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum StepKind {
    /// The destination's name was resolved.
    Name,
    /// The probe was sent, or has arrived from another machine.
    Start,
    /// A route or a bridge has chosen the output link.
    Route,
    /// The destination was translated.
    Redirection,
    /// The source was translated.
    Masquerading,
    /// The packet is inside a VXLAN packet.
    Tunnel,
    /// The packet has reached the destination's network namespace, and passed the firewall there.
    Delivery,
    /// The following steps belong to the reply.
    Reply,
    /// A firewall rule has matched, or a chain's default policy has applied.
    Rule,
    /// A Kubernetes NetworkPolicy has allowed the connection.
    Policy,
}

/// Why a probe did not get through.
#[derive(Debug, Clone, Serialize)]
pub struct Cause {
    /// The class of the cause, for scripts.
    pub kind: CauseKind,
    /// The human-readable description of the cause.
    pub text: String,
    /// What would let the probe through.
    pub advice: Option<String>,
    /// If the cause is a firewall: the rule, or the chain's default policy, that has dropped the packet.
    pub rule: Option<Box<DroppingRule>>,
    /// Whether the cause concerns the reply, and not the probe itself.
    #[serde(rename = "reply")]
    pub is_for_reply: bool,
    /// Whether a firewall has dropped the packet in the forward hook of IPv4 or IPv6.
    #[serde(rename = "forwardHook")]
    pub is_in_forward_hook: bool,
    /// Whether the dropping rule belongs to a program that is known to enforce Kubernetes NetworkPolicies.
    #[serde(rename = "networkPolicy")]
    pub is_network_policy: bool,
}

impl Cause {
    /// Returns a cause without advice.
    pub fn new(kind: CauseKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
            advice: None,
            rule: None,
            is_for_reply: false,
            is_in_forward_hook: false,
            is_network_policy: false,
        }
    }

    /// Returns this cause with advice on how to let the probe through.
    #[must_use]
    pub fn with_advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    /// Returns `Dropped`, or `Unknown` if the trace could not follow the packet.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.kind == CauseKind::Unknown { Verdict::Unknown } else { Verdict::Dropped }
    }
}

/// The class of a [`Cause`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum CauseKind {
    /// The destination's name does not resolve.
    Name,
    /// A firewall rule, or a chain's default policy.
    Firewall,
    /// An option of the network, such as `internal`, forbids the connection.
    Option,
    /// A route, a policy routing rule, `rp_filter`, or forwarding that is off.
    Routing,
    /// A link that is down or not connected.
    Link,
    /// A missing or wrong neighbour entry.
    Neighbour,
    /// The packet is too large.
    Mtu,
    /// No server receives the probe at its destination, for example because nothing listens on the port.
    Server,
    /// Another machine has answered with a TCP reset or an ICMP error.
    Refused,
    /// The packet has vanished at a known point of this host, but the kernel does not say why.
    Untraced,
    /// The packet went where the trace cannot follow.
    Unknown,
}

/// The firewall rule, or the chain's default policy, that has dropped a packet.
#[derive(Debug, Clone, Serialize)]
pub struct DroppingRule {
    /// The family and name of the rule's table.
    pub table: String,
    /// The name of the rule's chain.
    pub chain: String,
    /// The rule as iptables or nft prints it, or `policy drop`.
    pub text: String,
    /// The rule as the kernel's trace event reports it: its table, chain, handle and verdict.
    #[serde(skip)]
    pub matched: MatchedRule,
    /// The jumps that have led to the rule, the innermost first.
    #[serde(skip)]
    pub callers: Vec<MatchedRule>,
}

/// The addresses with which a probe has left the host.
#[derive(Debug, Clone, Copy)]
pub struct Departure {
    /// The probe's source address after NAT.
    pub source: IpAddr,
    /// The probe's destination after NAT.
    pub destination: SocketAddr,
    /// The other end of the VXLAN tunnel, if the probe has left in one.
    pub tunnel_peer: Option<IpAddr>,
}
