//! Parses the few fields of a Kubernetes Pod object that are needed to enforce NetworkPolicies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kube_core::{DynamicObject, ResourceExt};
use model::Protocol;
use serde_json::Value;

/// The annotation that holds the real UID of a static pod. The API shows a static pod as a *mirror pod*, an object with
/// a different UID. The container runtime uses the UID from this annotation.
const STATIC_POD_UID: &str = "kubernetes.io/config.mirror";

pub(crate) type Labels = BTreeMap<String, String>;

/// The namespace and the name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// Empty for a Namespace object.
    pub namespace: String,
    /// The name within the namespace.
    pub name: String,
}

impl ObjectName {
    /// Returns the name of an object.
    #[must_use]
    pub fn of(object: &DynamicObject) -> Self {
        Self { namespace: object.namespace().unwrap_or_default(), name: object.name_any() }
    }
}

/// Identifies a pod. The name alone does not, because a StatefulSet reuses its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodId {
    /// The pod's namespace and name.
    pub name: ObjectName,
    /// The pod's UID. Empty if an old runtime has not passed it.
    pub uid: String,
}

/// The fields of a Pod object that matter for NetworkPolicies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pod {
    pub(crate) id: PodId,
    pub(crate) labels: Arc<Labels>,
    /// The addresses that kubelet has reported: `status.podIPs`.
    pub(crate) addresses: Box<[IpAddr]>,
    /// The addresses that another node claims for its pod. `Cluster` fills them in.
    pub(crate) claimed_addresses: Box<[IpAddr]>,
    pub(crate) named_ports: Box<[(PortName, u16)]>,
    /// The name of the node on which the pod is scheduled, or empty.
    pub(crate) node: Box<str>,
    pub(crate) is_on_this_node: bool,
    pub(crate) has_post_start_hook: bool,
    pub(crate) is_terminating: bool,
    /// The creation time, in seconds since 1970.
    pub(crate) created_at: i64,
}

/// The name and protocol of a container port. A NetworkPolicy may refer to a port by its name instead of its number.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PortName {
    pub(crate) protocol: Protocol,
    pub(crate) name: String,
}

impl Pod {
    /// Parses a Pod object.
    ///
    /// Returns `None` for a pod that policies never select: one in the host's network, or one that has ended. The API
    /// still shows the address of an ended pod, although another pod may already have that address.
    pub(crate) fn parse(object: &DynamicObject, this_node: &str) -> Option<Self> {
        let spec = &object.data["spec"];
        let status = &object.data["status"];
        if spec["hostNetwork"] == true || status["phase"] == "Succeeded" || status["phase"] == "Failed" {
            return None;
        }

        // An init container with `restartPolicy: Always` is a sidecar. It keeps running, so its named ports count, too.
        let sidecars = items(&spec["initContainers"]).filter(|container| container["restartPolicy"] == "Always");
        let containers = Vec::from_iter(items(&spec["containers"]).chain(sidecars));
        let ports = containers.iter().flat_map(|container| items(&container["ports"]));
        let uid = object.annotations().get(STATIC_POD_UID).cloned().or(object.uid()).unwrap_or_default();
        Some(Self {
            id: PodId { name: ObjectName::of(object), uid },
            labels: Arc::new(object.labels().clone()),
            addresses: items(&status["podIPs"]).filter_map(|entry| entry["ip"].as_str()?.parse().ok()).collect(),
            claimed_addresses: Box::default(),
            named_ports: ports.filter_map(parse_named_port).collect(),
            node: spec["nodeName"].as_str().unwrap_or_default().into(),
            is_on_this_node: spec["nodeName"] == this_node,
            has_post_start_hook: containers.iter().any(|container| container["lifecycle"]["postStart"].is_object()),
            is_terminating: object.metadata.deletion_timestamp.is_some(),
            created_at: object.creation_timestamp().map_or(0, |time| time.0.as_second()),
        })
    }

    /// Returns the reported and the claimed addresses.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(self.claimed_addresses.iter()).copied()
    }
}

fn parse_named_port(port: &Value) -> Option<(PortName, u16)> {
    let name = PortName { protocol: parse_protocol(&port["protocol"])?, name: port["name"].as_str()?.to_owned() };
    Some((name, parse_port(&port["containerPort"])?))
}

pub(crate) fn parse_port(number: &Value) -> Option<u16> {
    number.as_u64()?.try_into().ok()
}

/// Parses the `protocol` field of a port. A missing field means TCP, as in Kubernetes.
pub(crate) fn parse_protocol(name: &Value) -> Option<Protocol> {
    match name.as_str() {
        None | Some("TCP") => Some(Protocol::Tcp),
        Some("UDP") => Some(Protocol::Udp),
        Some("SCTP") => Some(Protocol::Sctp),
        Some(_) => None,
    }
}

/// Iterates over a JSON list. A missing list is empty.
pub(crate) fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}
