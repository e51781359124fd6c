//! Defines [`Claim`].
//!
//! kubelet reports a pod's addresses only after it has started all containers and run their `postStart` hooks. Until
//! then, the policies on other nodes would refuse the pod.

use std::net::IpAddr;

use ipnet::IpNet;
use model::interface::first_address;
use serde::{Deserialize, Serialize};

use crate::pod::{ObjectName, Pod};

/// The annotation in which a Node lists its claims, as a JSON array.
pub const CLAIMS_ANNOTATION: &str = "cnm.dev/new-pods";

/// A node's statement that one of its pods has addresses that kubelet has not reported. Nodes with other versions of
/// cnm parse it too, so never remove or rename a field.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    namespace: String,
    name: String,
    uid: String,
    addresses: Vec<IpAddr>,
    /// The pod's outdated `status.podIPs`, for example from before a reboot. The claim lapses when that field changes,
    /// so the node need not withdraw it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaces: Vec<IpAddr>,
}

impl Claim {
    pub(crate) fn new(pod: &Pod, addresses: Vec<IpAddr>) -> Self {
        let ObjectName { namespace, name } = pod.id.name.clone();
        Self { namespace, name, uid: pod.id.uid.clone(), addresses, replaces: pod.addresses.to_vec() }
    }

    pub(crate) fn pod_name(&self) -> ObjectName {
        ObjectName { namespace: self.namespace.clone(), name: self.name.clone() }
    }

    /// Whether the claim is about `pod`, and has not lapsed.
    pub(crate) fn applies_to(&self, pod: &Pod) -> bool {
        self.uid == pod.id.uid
            && self.name == pod.id.name.name
            && self.namespace == pod.id.name.namespace
            && self.replaces[..] == pod.addresses[..]
    }
}

/// The claims of one node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeClaims {
    pod_cidrs: Vec<IpNet>,
    pub(crate) claims: Vec<Claim>,
}

impl NodeClaims {
    /// Parses the value of a node's [`CLAIMS_ANNOTATION`]. An invalid value claims nothing.
    #[must_use]
    pub fn parse(annotation: &str, pod_cidrs: Vec<IpNet>) -> Self {
        Self { pod_cidrs, claims: serde_json::from_str(annotation).unwrap_or_default() }
    }

    /// Returns the addresses that the node claims for `pod`, which must be scheduled on the node. Only the node's pod
    /// addresses count: those in its `podCIDRs`, except its gateway addresses.
    pub(crate) fn addresses_of(&self, pod: &Pod) -> Box<[IpAddr]> {
        let is_pod_address = |address: &IpAddr| {
            self.pod_cidrs.iter().any(|subnet| subnet.contains(address) && first_address(*subnet) != Some(*address))
        };
        let claims = self.claims.iter().filter(|claim| claim.applies_to(pod));
        claims.flat_map(|claim| &claim.addresses).copied().filter(is_pod_address).collect()
    }
}
