//! The result of a trace. Its JSON form is the output of `cnm trace --json`.

use std::net::{IpAddr, SocketAddr};

use netfilter::commands::Admitted;
use netfilter::refusal::{Refusal, RefusalKind};
use serde::{Serialize, Serializer};

use crate::tracer::Headers;

/// What has happened to a probe and its reply.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The steps of the probe, followed by the steps of its reply.
    pub steps: Vec<Step>,
    /// Why the probe did not get through. `None` if it did.
    pub cause: Option<Cause>,
    /// The parts of the path that the trace cannot see.
    pub blind: Vec<String>,
    /// Observations that do not stop the probe, but may disturb a real connection.
    pub hints: Vec<String>,
    /// Why the real connection may fail although the probe has got through: a part of its path that was not seen, or a
    /// fault that the probe has missed.
    #[serde(rename = "caveat", serialize_with = "join_caveats", skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
    /// Whether the client has got a TCP reset, after which most programs try the server's next address.
    #[serde(skip)]
    pub is_reset: bool,
    /// The probe's source address, if a probe was sent.
    #[serde(skip)]
    pub source: Option<IpAddr>,
    /// The probe's destination after the first NAT rule that has changed it.
    #[serde(skip)]
    pub redirection: Option<SocketAddr>,
    /// How the probe has left the host, if it has.
    #[serde(skip)]
    pub departure: Option<Departure>,
    /// Where the probe was delivered, if that is on this host.
    #[serde(skip)]
    pub delivery: Option<Delivery>,
    /// How large the connection's packets can be.
    #[serde(skip)]
    pub packet_sizes: Option<PacketSizes>,
}

fn join_caveats<S: Serializer>(caveats: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&caveats.join("\n"))
}

impl Report {
    /// Returns the report of a connection that fails before a probe can be sent.
    #[must_use]
    pub fn without_probe(cause: impl Into<Option<Cause>>) -> Self {
        Self { cause: cause.into(), ..Self::default() }
    }

    /// Adds the caveats of a probe to a `further` address of the same server.
    #[must_use]
    pub fn with_caveats_of(mut self, further: Self) -> Self {
        for caveat in further.caveats {
            if !self.caveats.contains(&caveat) {
                self.caveats.push(caveat);
            }
        }
        self
    }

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
    /// The description in terms of networks and published ports. `None` if only `--verbose` prints the step.
    #[serde(skip)]
    pub summary: Option<String>,
}

impl Step {
    /// Returns a step that reads the same with and without `--verbose`.
    #[must_use]
    pub fn new(kind: StepKind, text: String) -> Self {
        Self { kind, summary: Some(text.clone()), text }
    }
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
    /// A proxy has accepted the connection. The following steps belong to the proxy's own connection.
    Proxy,
    /// The following steps belong to the reply.
    Reply,
    /// A firewall rule has matched, or a chain's default policy has applied.
    Rule,
    /// A Kubernetes NetworkPolicy has allowed the connection.
    Policy,
}

/// Why a probe did not get through.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Cause {
    /// The class of the cause, for scripts.
    pub kind: CauseKind,
    /// The human-readable description of the cause.
    pub text: String,
    /// The cause in terms of rules, routes and links, if `text` speaks of networks and containers instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// What would let the probe through.
    pub advice: Option<String>,
    /// If the cause is a firewall: the rule, or the chain's default policy, that has dropped the packet.
    pub rule: Option<Box<DroppingRule>>,
    /// What was observed, for causes that the caller can explain further.
    #[serde(skip)]
    pub fault: Option<Fault>,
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
        Self { kind, text: text.into(), ..Self::default() }
    }

    /// Returns this cause with advice on how to let the probe through.
    #[must_use]
    pub fn with_advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    #[must_use]
    pub(crate) fn with_fault(self, fault: Fault) -> Self {
        Self { fault: Some(fault), ..self }
    }

    /// Returns this cause in other words, and without its advice. The earlier text becomes the `detail`.
    #[must_use]
    pub fn restate(self, text: impl Into<String>) -> Self {
        Self { text: text.into(), detail: self.detail.or(Some(self.text)), advice: None, ..self }
    }

    /// Whether the text names a firewall rule, and so follows the words "dropped by".
    #[must_use]
    pub const fn names_rule(&self) -> bool {
        self.rule.is_some() && self.detail.is_none()
    }

    /// Returns the rule that has dropped the packet, if that is only a chain's default.
    #[must_use]
    pub fn default_rule(&self) -> Option<&DroppingRule> {
        self.rule.as_deref().filter(|rule| rule.refusal.kind == RefusalKind::Default)
    }

    /// Whether the user has asked for the drop, with an allow-list or a NetworkPolicy.
    #[must_use]
    pub fn is_intended(&self) -> bool {
        self.is_network_policy || self.rule.as_ref().is_some_and(|rule| rule.refusal.allow_list().is_some())
    }

    /// Whether the probe has got to the server's machine, which has not accepted it.
    #[must_use]
    pub const fn is_at_server(&self) -> bool {
        matches!(self.kind, CauseKind::Server | CauseKind::Refused)
    }

    /// Returns `Dropped`, or `Unknown` if the trace could not follow the packet.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.kind == CauseKind::Unknown { Verdict::Unknown } else { Verdict::Dropped }
    }
}

/// A particular observation behind a [`Cause`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A namespace has no route for the packet, or a container lacks the packet's destination address.
    MissingRoute,
    /// A route has sent the packet away from the container that has its destination address.
    Diversion,
    /// `rp_filter` has refused the packet's source.
    ReversePath,
    /// Forwarding is switched off.
    NoForwarding,
    /// The way to another host loses the packets of a tunnel.
    BetweenHosts,
    /// A VXLAN device has not sent the packet to any host.
    NoTunnelEntry,
    /// A link on the way has no carrier.
    NoCarrier,
    /// This address does not answer ARP or neighbour discovery.
    NoNeighbour(IpAddr),
    /// kube-proxy has no endpoint for the Service.
    NoEndpoints,
    /// The host has not masqueraded a probe whose network asks for that.
    NoMasquerading,
    /// The host or another machine has reported this MTU.
    TooLarge(u16),
}

/// The class of a [`Cause`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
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
    #[default]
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
    /// `text`, followed by the rule that has jumped to its chain, if any.
    #[serde(skip)]
    pub text_with_caller: String,
    /// What kind of rule it is, and how the packet has got there.
    #[serde(skip)]
    pub refusal: Refusal,
    /// The packet as the rule has seen it. `None` unless it was an IP packet on the host, and not in a tunnel.
    #[serde(skip)]
    pub host_packet: Option<Headers>,
    /// The packet's connection, which may be a tunnel's. `None` in a container, and for a packet without ports.
    #[serde(skip)]
    pub connection: Option<Admitted>,
    /// Whether NAT has changed the packet's destination, as for a published port.
    #[serde(skip)]
    pub is_redirected: bool,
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
    /// Whether a rule, and not just a chain's policy, has let the probe through the last hook, where NAT takes place.
    pub has_postrouting_rule: bool,
    /// The number of bytes that the tunnel has added to the probe.
    pub overhead: u32,
}

/// Where a probe has passed all firewalls, so that a socket can get it.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The probe's destination after NAT.
    pub destination: SocketAddr,
    /// The path of the container's network namespace. `None` for the host.
    pub netns: Option<String>,
}

/// The lengths of the largest IP packets of a connection, in bytes.
#[derive(Debug, Clone)]
pub struct PacketSizes {
    /// What the client and the server may send, as far as their interfaces are on this host.
    pub of_ends: u32,
    /// What the host's narrowest link on the path can carry.
    pub of_path: u32,
    /// The name of that link.
    pub narrowest_link: String,
}
