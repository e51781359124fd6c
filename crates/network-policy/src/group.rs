//! Defines groups: the address sets in a NetworkPolicy's rules whose members change with the cluster's pods and nodes.
//!
//! For example, `from: [podSelector: {matchLabels: {app: web}}]` gives the group of the addresses of the namespace's
//! pods with that label. In the kernel, a group is an nftables set, and a `Condition` is a lookup in that set.

use std::fmt;
use std::net::IpAddr;

use kube_core::{Selector, SelectorExt};
use model::pod_policy::Condition;

use crate::pod::{Labels, PortName};

/// Defines which addresses belong to one of the sets that a NetworkPolicy's firewall rules match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Group {
    /// The addresses of the selected pods.
    Pods(PodSelector),
    /// The addresses of the selected pods, each with the number that the pod gives to the named port.
    NamedPort(PodSelector, PortName),
    /// The gateway addresses (the first address of each `podCIDR`) of the nodes whose host address is in these ranges.
    ///
    /// To allow a node, operators write its host address into an `ipBlock`. But the node's packets to the pods of other
    /// nodes have the gateway address as their source, so that address must be allowed too.
    Gateways(Vec<(IpAddr, IpAddr)>),
}

impl Group {
    /// Returns the firewall condition that matches this group's addresses. Equal groups of different policies get the
    /// same condition.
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
    /// `labels` is `None` if the API has not reported the namespace yet. Such a namespace must not count as having no
    /// labels, because `NotIn` would then match it.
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
