//! What one Kubernetes node must enforce for the cluster's NetworkPolicies, as plain values. The crate `network-policy`
//! computes these values, and `netfilter` writes them to the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use crate::Protocol;

/// The direction of a connection, as a pod sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        })
    }
}

/// A condition on a connection, which the kernel checks by one look-up in a set. The peer is the other end of the
/// filtered pod's connection. Ranges include their last value, and do not overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The peer's address is in [`Ruleset::members`]. The text identifies the selector that has chosen the members.
    Peers(String),
    /// The connection has this protocol, and its destination address and port are in [`Ruleset::members`]. The text
    /// identifies the selector and the port's name.
    NamedPort(Protocol, String),
    /// The peer's address is in one of these ranges.
    AddressRanges(Vec<(IpAddr, IpAddr)>),
    /// The connection has this protocol, and its destination port is in one of these ranges.
    PortRanges(Protocol, Vec<(u16, u16)>),
}

/// An address that meets a condition. The port is 0 except for [`Condition::NamedPort`].
pub type Member = (IpAddr, u16);

/// Allows the connections that meet all of its conditions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permit {
    /// The policy's rule from which this value is derived, like `ingress rule 2 of NetworkPolicy shop/web`.
    pub origin: String,
    /// Without conditions, all connections are allowed.
    pub conditions: Vec<Condition>,
}

/// Refuses a pod's new connections in one direction, unless a permit allows them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    /// The direction that is filtered.
    pub direction: Direction,
    /// The policies that select the pod, as `NAMESPACE/NAME`. Empty if the pod is closed because its labels are
    /// unknown.
    pub policies: Vec<String>,
    /// What these policies allow.
    pub permits: Vec<Permit>,
}

/// Everything that one node enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// Each filter, with the host-side interface names of the pods to which it applies.
    pub filters: BTreeMap<Arc<Filter>, BTreeSet<String>>,
    /// The members of each [`Condition::Peers`] and [`Condition::NamedPort`] in the filters.
    pub members: BTreeMap<Condition, BTreeSet<Member>>,
}

/// How a [`Ruleset`] differs from its previous version. The members of a new condition are not listed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Whether [`Ruleset::filters`] has changed.
    pub has_other_filters: bool,
    /// The members that were added.
    pub added: Vec<(Condition, Member)>,
    /// The members that were removed.
    pub removed: Vec<(Condition, Member)>,
}
