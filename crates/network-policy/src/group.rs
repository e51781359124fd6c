//! Groups: the sets of addresses whose members change with the cluster's pods and nodes.

use std::fmt;
use std::net::IpAddr;

use kube_core::{Selector, SelectorExt};
use model::pod_policy::Condition;

use crate::pod::{Labels, PortName};

/// Says which addresses are the members of a condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Group {
    /// The addresses of the selected pods.
    Pods(PodSelector),
    /// The addresses of the selected pods, each with the number that the pod gives to the named port.
    NamedPort(PodSelector, PortName),
    /// The gateway addresses of the nodes whose own address is in these ranges. A node reaches the pods of other nodes
    /// from its gateway address, but operators write its own address into an `ipBlock`.
    Gateways(Vec<(IpAddr, IpAddr)>),
}

impl Group {
    /// Returns the condition that matches the members. Equal groups of different policies get the same condition.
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
