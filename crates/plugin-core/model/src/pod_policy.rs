//! What one Kubernetes node must enforce for the cluster's NetworkPolicies, as plain values. The crate `network-policy`
//! computes these values, and `netfilter` writes them to the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use strum::Display;

use crate::Protocol;

/// The bit in the firewall mark by which kube-proxy selects the packets that it masquerades.
pub const KUBE_PROXY_MARK: u32 = 0x4000;

/// Returns a node's *transit address*: the source that the node gives to another machine's packets when it routes them
/// to a pod of another node. It is an address of the node's `pod_cidr` that no pod gets. NetworkPolicies must not
/// mistake such a client for the node, whose own packets have the gateway address.
#[must_use]
pub fn transit_address(pod_cidr: IpNet) -> IpAddr {
    match pod_cidr {
        // flannel's tunnel has the network address, and a cluster may still be moving from flannel.
        IpNet::V4(_) => pod_cidr.broadcast(),
        IpNet::V6(_) => pod_cidr.network(),
    }
}

/// The direction of a connection, as a pod sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[strum(serialize_all = "lowercase")]
pub enum Direction {
    /// The pod is the server.
    Ingress,
    /// The pod is the client.
    Egress,
}

impl Direction {
    /// Both directions.
    pub const BOTH: [Self; 2] = [Self::Ingress, Self::Egress];
}

/// A connection as the policies see it: after destination NAT, and before source NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodConnection {
    /// The IP protocol number. For a protocol without ports, both ports are 0.
    pub protocol: u8,
    /// The end that has opened the connection.
    pub client: SocketAddr,
    /// The other end.
    pub server: SocketAddr,
}

impl PodConnection {
    /// Returns the connection with the same ends, as if the server had opened it.
    #[must_use]
    pub const fn reversed(self) -> Self {
        Self { protocol: self.protocol, client: self.server, server: self.client }
    }
}

/// A condition that a pod's connection must meet to be allowed, such as "the port is TCP 80". The kernel checks it by
/// one look-up in an nftables set.
///
/// In `AddressRanges` and `PortRanges`, each range includes its last value, and the ranges do not overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The other end of the connection is one of the pods or nodes that a policy's rule allows in its `from` or `to`
    /// list. The string identifies this group of peers, and [`Ruleset::members`] lists their addresses.
    Peers(String),
    /// The connection has this protocol, and goes to a named container port, such as `http`.
    ///
    /// The name can stand for a different port number in each pod. So [`Ruleset::members`] lists an address and a port
    /// number for each possible destination pod:
    ///
    /// - For an ingress rule, the destinations are the pods that match the policy's `spec.podSelector`.
    /// - For an egress rule, the destinations are the pods that match an entry of the rule's `to` list. If the rule has
    ///   no selector there, any pod can be the destination.
    ///
    /// The string names the port and the destination pods, for example `http of pods [app=web] in namespace shop []`.
    /// The two pairs of brackets hold the label selectors for pods and for namespaces.
    NamedPort(Protocol, String),
    /// The other end of the connection has an address in one of these ranges, each given as (first, last).
    AddressRanges(Vec<(IpAddr, IpAddr)>),
    /// The connection has this protocol, and its destination port is in one of these ranges.
    PortRanges(Protocol, Vec<(u16, u16)>),
    /// The connection meets one of several conditions. They are all `Peers`, or all `NamedPort` with one protocol. Only
    /// an [`Index`] has this condition, and [`Ruleset::members`] lists its members.
    Union(Arc<UnionParts>),
}

/// The conditions of a [`Condition::Union`]. If a condition has address ranges, only its members in them count.
pub type UnionParts = BTreeMap<Condition, Option<Vec<(IpAddr, IpAddr)>>>;

impl Condition {
    /// Returns the protocol of a named port, or of a union of named ports. Returns `None` for other conditions.
    #[must_use]
    pub fn named_port_protocol(&self) -> Option<Protocol> {
        match self {
            Self::NamedPort(protocol, _) => Some(*protocol),
            Self::Union(parts) => parts.keys().next()?.named_port_protocol(),
            Self::Peers(_) | Self::AddressRanges(_) | Self::PortRanges(..) => None,
        }
    }
}

/// The IP address of a pod or node that matches a [`Condition`], and a port number.
///
/// For [`Condition::NamedPort`], the number is the pod's port with that name. For other conditions, it is 0.
pub type Member = (IpAddr, u16);

/// An allow rule that is derived from a NetworkPolicy. It allows the connections that meet all of its conditions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permit {
    /// The policy's rule from which this value is derived, like `ingress rule 2 of NetworkPolicy shop/web`.
    pub origin: String,
    /// The conditions that a connection must all meet. Without conditions, all connections are allowed.
    pub conditions: Vec<Condition>,
}

/// A pod's packet filter for one direction that a policy restricts. It refuses a new connection unless one of the allow
/// rules in `permits` matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    /// The direction that is filtered.
    pub direction: Direction,
    /// The policies that select the pod, as `NAMESPACE/NAME`. Empty if the pod's labels are unknown; the filter then
    /// refuses all new connections.
    pub policies: Vec<String>,
    /// The allow rules of all policies that select the pod.
    pub permits: Vec<Permit>,
    /// A faster form of `permits`, if there are many.
    pub index: Option<Index>,
}

/// The permits of a [`Filter`], arranged by destination port. An index allows the same connections as the permits, but
/// the number of conditions that it checks for a connection does not depend on the number of permits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Index {
    /// The conditions to which the other fields refer.
    pub conditions: Vec<Condition>,
    /// What is allowed without a numbered port: peers that may use any port, and the named ports of egress rules.
    pub without_port: Allowed,
    /// For each protocol, what is allowed in each inclusive range of ports. The ranges do not overlap.
    pub ports: BTreeMap<Protocol, BTreeMap<(u16, u16), Allowed>>,
}

/// The connections that one entry of an [`Index`] allows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allowed {
    /// All connections.
    All,
    /// The connections that meet one of the conditions at these positions in [`Index::conditions`].
    AnyOf(BTreeSet<usize>),
}

/// The packet filters and address sets with which one node enforces all NetworkPolicies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// Maps each filter to the pods that it applies to. A pod is identified by the name of its interface on the host.
    pub filters: BTreeMap<Arc<Filter>, BTreeSet<String>>,
    /// The addresses that currently match each [`Condition::Peers`], [`Condition::NamedPort`] and
    /// [`Condition::Union`] in the filters.
    pub members: BTreeMap<Condition, BTreeSet<Member>>,
}

impl Ruleset {
    /// Returns the interface of each pod that has a filter, with the directions of its filters.
    #[must_use]
    pub fn isolated_links(&self) -> BTreeMap<&str, BTreeSet<Direction>> {
        let mut isolated: BTreeMap<&str, BTreeSet<Direction>> = BTreeMap::new();
        for (filter, links) in &self.filters {
            for link in links {
                isolated.entry(link).or_default().insert(filter.direction);
            }
        }
        isolated
    }
}

/// How a [`Ruleset`] differs from its previous version.
///
/// If a [`Condition`] is new in this version, `added` does not list the addresses that match it. Read them from
/// [`Ruleset::members`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Whether [`Ruleset::filters`] has changed.
    pub have_filters_changed: bool,
    /// The addresses that have begun to match a condition, for example because a pod has started.
    pub added: Vec<(Condition, Member)>,
    /// The addresses that have ceased to match a condition, for example because a pod was deleted.
    pub removed: Vec<(Condition, Member)>,
}
