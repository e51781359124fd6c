//! Defines [`Group`].
//!
//! For example, `from: [podSelector: {matchLabels: {app: web}}]` refers to a group. That group has the addresses of the
//! pods in the policy's namespace that have the label `app: web`. In the kernel, a group is an nftables set, and a
//! `Condition` is a lookup in that set.

use std::fmt;
use std::net::IpAddr;

use kube_core::{Selector, SelectorExt};
use model::pod_policy::Condition;

use crate::pod::{Labels, PortName};

/// A set of addresses that a rule of a NetworkPolicy refers to. It describes the members, but does not list them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Group {
    /// The addresses of the selected pods.
    Pods(PodSelector),
    /// Pairs of a selected pod's address and a port number. The number is that pod's container port with the given
    /// name, like 8080 for `http`.
    NamedPort(PodSelector, PortName),
    /// The gateway addresses of the nodes whose IP address is in one of these inclusive ranges. A node's gateway
    /// address is the first address of its `podCIDR`.
    ///
    /// To allow a node, operators write the node's IP address into an `ipBlock`. But the node's packets to the pods of
    /// other nodes have the gateway address as their source, so the gateway address must be allowed too.
    Gateways(Vec<(IpAddr, IpAddr)>),
}

impl Group {
    /// Returns the `Condition` with which a firewall rule looks up a packet in this group's nftables set. The string in
    /// the condition identifies the group, so equal groups of different policies get the same condition.
    pub(crate) fn condition(&self) -> Condition {
        match self {
            Self::Pods(selector) => Condition::Peers(selector.to_string()),
            Self::NamedPort(selector, port) => {
                Condition::NamedPort(port.protocol, format!("{} of {selector}", port.name))
            }
            Self::Gateways(ranges) => Condition::Peers(format!("nodes in {ranges:?}")),
        }
    }
}

/// Selects the pods that match all fields. The default selects all pods of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PodSelector {
    pub(crate) namespace: Option<String>,
    pub(crate) namespace_labels: Selector,
    pub(crate) pod_labels: Selector,
}

impl PodSelector {
    /// Whether this selector covers the Kubernetes namespace `name`.
    ///
    /// `labels` is `None` if the API server has not reported the namespace yet. Such a namespace matches only if this
    /// selector has no condition on namespace labels. Treating the unknown labels as empty would be wrong: a condition
    /// like `env NotIn (prod)` would then match a namespace that may have the label `env=prod`.
    pub(crate) fn matches_namespace(&self, name: &str, labels: Option<&Labels>) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| namespace == name)
            && labels.map_or(self.namespace_labels.selects_all(), |labels| self.namespace_labels.matches(labels))
    }
}

impl fmt::Display for PodSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = self.namespace.as_deref().unwrap_or("*");
        write!(f, "pods [{}] in namespace {namespace} [{}]", self.pod_labels, self.namespace_labels)
    }
}
